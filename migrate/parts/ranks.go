package parts

import (
	"context"

	"codis/migrate/pipeline"
	"codis/router/resp"
)

// ZPOPMIN, ZREMRANGEBYRANK and similar commands do not name the members that they remove. This file finds them in the copy.
// It removes only members that the source lacks, and Finish detects any that it misses.

// reachesEnd reports whether a rank range or a lexical range includes the first or the last member.
func reachesEnd(from, to string) bool { return from == "0" || from == "-" || to == "-1" || to == "+" }

// compareEnds prunes the copy from both ends for as long as it finds removed members.
func (e *elements) compareEnds(ctx context.Context, c *Copy, s Servers) (removed int, err error) {
	for _, command := range []string{"ZRANGE", "ZREVRANGE"} {
		for at := int64(0); ; {
			missing, err := e.prune(ctx, c, s, command, at, at+chunkElements)
			if err != nil {
				return removed, err
			}
			if missing == 0 {
				break
			}
			removed, at = removed+missing, at+chunkElements-int64(missing)
		}
	}
	return removed, nil
}

// compareRanks removes stale members from the copy wherever the rank distance between two members is greater than on the source.
func (e *elements) compareRanks(ctx context.Context, c *Copy, s Servers) error {
	length, err := s.To.One(ctx, "ZCARD", string(c.name))
	if err != nil {
		return err
	}
	return e.narrow(ctx, c, s, 0, length.Int)
}

// narrow is compareRanks for the ranks [first, end) of the copy.
func (e *elements) narrow(ctx context.Context, c *Copy, s Servers, first, end int64) error {
	if end-first <= chunkElements {
		_, err := e.prune(ctx, c, s, "ZRANGE", first, end)
		return err
	}
	const segments = 32
	bound := func(i int) int64 { return first + (end-first)*int64(i)/segments }
	for i := range segments + 1 {
		s.To.AddKey("ZRANGE", c.name, decimal(bound(i)), decimal(bound(i)))
	}
	_, ranks, err := querySource(ctx, c, s, "ZRANK")
	for i := segments - 1; i >= 0 && err == nil; i-- { // backward, because pruning shifts the higher ranks
		if i+1 >= len(ranks) || pipeline.IsNull(ranks[i]) || pipeline.IsNull(ranks[i+1]) ||
			integer(ranks[i+1])-integer(ranks[i]) < bound(i+1)-bound(i) {
			err = e.narrow(ctx, c, s, bound(i), bound(i+1))
		}
	}
	return err
}

// prune removes the members with ranks [first, end) that the source lacks, and counts them.
func (e *elements) prune(ctx context.Context, c *Copy, s Servers, command string, first, end int64) (int, error) {
	s.To.AddKey(command, c.name, decimal(first), decimal(end-1))
	members, scores, err := querySource(ctx, c, s, "ZSCORE")
	var missing [][]byte
	for i, score := range scores {
		if pipeline.IsNull(score) {
			missing = append(missing, resp.AppendBulkString(nil, members[i]))
		}
	}
	if err != nil || len(missing) == 0 {
		return 0, err
	}
	return len(missing), e.drop(ctx, c, s, missing)
}

// querySource sends the target's queued range requests, and runs a command on the source for each member that they return.
func querySource(ctx context.Context, c *Copy, s Servers, command string) (members []string, replies [][]byte, err error) {
	if replies, err = exchange(ctx, s.To); err != nil {
		return nil, nil, err
	}
	for _, reply := range replies {
		for _, member := range parsed(reply).Array {
			members = append(members, member.Text())
			s.From.AddKey(command, c.name, member.Text())
		}
	}
	replies, err = exchange(ctx, s.From)
	return members, replies, err
}

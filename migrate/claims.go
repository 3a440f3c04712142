package migrate

import (
	"context"
	"fmt"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
)

// claims tells the copies of a rule job's batch from the target's own keys, which may match the rule too. A name is added to
// a reserved set on the target before its copy is written (SAFETY C2).
type claims struct {
	state  *topology.State
	groups [2]int
	set    string
	target *pipeline.Conn
}

// claim fails if one of the names belongs to a key of the target.
func (c *claims) claim(ctx context.Context, db int, words [][]byte) ([][]byte, error) {
	_, fresh, err := partition(ctx, c.target, db, words, "SISMEMBER", c.set)
	if err != nil {
		return nil, err
	}
	taken, _, err := partition(ctx, c.target, db, fresh, "EXISTS")
	if err != nil {
		return nil, err
	}
	if len(taken) > 0 {
		return nil, &conflict{c.state, c.groups, db, taken}
	}
	_, _, err = partition(ctx, c.target, db, fresh, "SADD", c.set)
	return words, err
}

// claimed lists the copies that a batch has written to its target.
func claimed(epoch uint64) mover.Lister {
	return func(ctx context.Context, c *pipeline.Conn, visit mover.Visit) error {
		info, err := c.Info(ctx, "keyspace")
		if err != nil {
			return err
		}
		for _, db := range pipeline.Databases(info) {
			if err := c.Select(ctx, db.Number); err != nil {
				return err
			}
			for cursor, done := "0", false; !done; done = cursor == "0" {
				c.Add("SSCAN", fence.ClaimsKey(epoch), cursor, "COUNT", "1000")
				replies, err := c.Do(ctx)
				if err != nil {
					return err
				}
				var words [][]byte
				if cursor, words, err = pipeline.Page(replies[0]); err == nil && len(words) > 0 {
					err = visit(db, words)
				}
				if err != nil {
					return err
				}
			}
		}
		return nil
	}
}

// partition runs a command for each name, and splits the names by whether the reply is nonzero.
func partition(ctx context.Context, c *pipeline.Conn, db int, words [][]byte, command string, args ...string) (yes, no [][]byte, err error) {
	if err := c.Select(ctx, db); err != nil || len(words) == 0 {
		return nil, nil, err
	}
	for _, word := range words {
		c.Add(append(append([]string{command}, args...), string(pipeline.Text(word)))...)
	}
	replies, err := c.Do(ctx)
	for i, reply := range replies {
		switch r, err := c.Parse(command, reply); {
		case err != nil:
			return nil, nil, err
		case r.Int != 0:
			yes = append(yes, words[i])
		default:
			no = append(no, words[i])
		}
	}
	return yes, no, err
}

// conflict reports names that exist in two groups.
type conflict struct {
	state  *topology.State
	groups [2]int
	db     int
	words  [][]byte
}

func (c *conflict) Error() string {
	key, more := pipeline.Text(c.words[0]), ""
	if len(c.words) > 1 {
		more = fmt.Sprintf(" (and at least %d more)", len(c.words)-1)
	}
	var servers [2]string
	for i, group := range c.groups {
		if servers[i] = c.state.Groups[group].Master; c.state.Slots[c.state.Placement().Slot(c.db, key)].Group == group {
			servers[i] += " (visible to clients)"
		}
	}
	return fmt.Sprintf("name conflict: key %.64q in database %d%s exists on %s and on %s; RENAME or DEL one of them directly on its server", key, c.db, more, servers[0], servers[1])
}

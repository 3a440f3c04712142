package parts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/router/resp"
)

// Servers holds the connections to the source and the target, with the key's database selected.
type Servers struct {
	From, To *pipeline.Conn
	// Mark is the marker key for all writes to the target; see pipeline.Conn.DoMarked.
	Mark string
	// Reach blocks until all writes up to an offset of the source have been reported.
	Reach func(ctx context.Context, offset int64) error
	// Pace is called with the bytes of every chunk, and applies the rate limit.
	Pace func(ctx context.Context, bytes int64) error
	// Age is the OBJECT subcommand, IDLETIME or FREQ, whose value is preserved when a key is restored. If it is empty, neither is
	// preserved.
	Age string
	// Fits, if set, returns an error if the target does not accept an argument of this size.
	Fits func(size int64) error
	// ExpireTime is true if the source has PEXPIRETIME. NoCounters is true if the target lacks the stream counters of Redis 7.
	ExpireTime, NoCounters bool
	// Portable is true if the target or one of its replicas may lack the source's newer commands.
	Portable bool
	// ReadBytes, if set, bounds the size of one read for values that can be split.
	ReadBytes int64
}

// limit lowers the size of a read to ReadBytes.
func (s Servers) limit(bytes int64) int64 { return min(bytes, cmp.Or(s.ReadBytes, bytes)) }

// fits calls Fits and wraps its error in ErrRejected.
func (s Servers) fits(size int64) error {
	if s.Fits == nil {
		return nil
	}
	if err := s.Fits(size); err != nil {
		return fmt.Errorf("%w: %w", ErrRejected, err)
	}
	return nil
}

// aboutKey reports whether an error concerns a command or its key, unlike OOM, READONLY or a lost connection.
func aboutKey(err error) bool {
	var se *resp.ServerError
	return errors.Is(err, ErrRejected) || errors.As(err, &se) && slices.Contains([]string{"ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP"}, se.Code)
}

func denied(err error) bool {
	var se *resp.ServerError
	return errors.As(err, &se) && se.Code == "NOPERM"
}

// firstError returns the first error reply.
func firstError(at *pipeline.Conn, replies [][]byte) (err error) {
	if i := slices.IndexFunc(replies, resp.IsError); i >= 0 {
		_, err = at.Parse("copy a key", replies[i])
	}
	return err
}

// exchange sends the queued requests and returns their replies. It also returns the first error reply as an error.
func exchange(ctx context.Context, at *pipeline.Conn) ([][]byte, error) {
	replies, err := at.Do(ctx)
	if err != nil {
		return nil, err
	}
	return replies, firstError(at, replies)
}

// write is like exchange, but sends the requests to the target in transactions that also write the marker key.
func (s Servers) write(ctx context.Context) ([][]byte, error) {
	replies, err := s.To.DoMarked(ctx, s.Mark)
	if err != nil {
		return nil, err
	}
	return replies, firstError(s.To, replies)
}

// beginLarge and endLarge replace DoMarked for requests that are sent in pieces.
func (s Servers) beginLarge() {
	if s.Mark != "" {
		s.To.Add("MULTI")
		s.To.Add("SET", s.Mark, "1", "XX")
	}
}

func (s Servers) endLarge(ctx context.Context) ([][]byte, error) {
	if s.Mark == "" {
		return s.To.Do(ctx)
	}
	replies, err := exec(ctx, s.To)
	if err != nil {
		return nil, err
	}
	if pipeline.IsNull(replies[0]) {
		return nil, fmt.Errorf("%s: %w", s.To.Addr(), pipeline.ErrUnmarked)
	}
	return replies[1:], nil
}

// exec commits a transaction and returns its replies.
func exec(ctx context.Context, at *pipeline.Conn) ([][]byte, error) {
	at.Add("EXEC")
	replies, err := exchange(ctx, at)
	if err != nil {
		return nil, err
	}
	w := pipeline.Walker{Rest: replies[len(replies)-1]}
	if _, err := w.Array(); err != nil {
		return nil, err
	}
	results := make([][]byte, len(replies)-2)
	var scan resp.ReplyScanner
	for i := range results {
		n, err := scan.Next(w.Rest)
		if err != nil || n == 0 {
			return nil, fmt.Errorf("%s: EXEC: %w", at.Addr(), resp.ErrProtocol)
		}
		results[i], w.Rest = w.Rest[:n], w.Rest[n:]
	}
	return results, nil
}

// atOffset runs the reads added by the queue callback in one transaction on the source. It returns their replies and replication
// offset, once all earlier writes have been reported. The callback may run more than once.
func (s Servers) atOffset(ctx context.Context, queue func()) (offset int64, replies [][]byte, err error) {
	s.From.Add("MULTI")
	s.From.Add("INFO", "replication")
	queue()
	replies, err = exec(ctx, s.From)
	// Before Redis 7.2, a server that is out of memory refuses to queue commands. A pipeline is equivalent if the offset is the
	// same before and after it.
	for try := 0; try < pipelineTries && outOfMemory(err); try++ {
		s.From.Add("INFO", "replication")
		queue()
		s.From.Add("INFO", "replication")
		all, failed := s.From.Do(ctx)
		if last := len(all) - 1; failed != nil {
			err = failed
		} else if offsetOf(all[0]) == offsetOf(all[last]) {
			replies, err = all[:last], nil
		}
	}
	if err != nil {
		return 0, nil, err
	}
	if offset, err = strconv.ParseInt(offsetOf(replies[0]), 10, 64); err != nil {
		return 0, nil, fmt.Errorf("%s: INFO has no replication offset: %w", s.From.Addr(), resp.ErrProtocol)
	}
	return offset, replies[1:], s.Reach(ctx, offset)
}

// pipelineTries is the number of attempts to run a pipeline with no write in between. It is generous, since a server does not
// interrupt a pipeline that arrives in one piece.
const pipelineTries = 20

func offsetOf(info []byte) string { return resp.ParseInfo(parsed(info).Text())["master_repl_offset"] }

func outOfMemory(err error) bool {
	se, ok := errors.AsType[*resp.ServerError](err)
	return ok && se.Code == "OOM"
}

// parsed decodes a reply whose framing has been verified.
func parsed(reply []byte) resp.Reply {
	r, _, _ := resp.ParseReply(reply)
	return r
}

func integer(reply []byte) int64 { return parsed(reply).Int }

package pipeline

import (
	"slices"

	"codis/router/resp"
)

// Guard installs a check that every request must pass. If one fails, its whole batch is discarded. A batch that is streamed
// with Send is not checked.
func (c *Conn) Guard(check func(db int, args [][]byte) error) { c.guard = check }

// Requests queues n requests that are already encoded.
func (c *Conn) Requests(encoded []byte, n int) {
	c.Raw(encoded)
	c.queued += n
}

// Take removes the queued requests and returns their arguments. It also works on a zero Conn.
func (c *Conn) Take() (requests [][][]byte, err error) {
	err = c.each(func(db int, args [][]byte) error {
		requests = append(requests, slices.Clone(args))
		if c.guard != nil {
			return c.guard(db, args)
		}
		return nil
	})
	c.out, c.queued, c.cuts = nil, 0, nil
	return requests, err
}

func (c *Conn) each(visit func(db int, args [][]byte) error) error {
	var args [][]byte
	for w := (Walker{c.out}); len(w.Rest) > 0; args = args[:0] {
		n, err := w.Array()
		if err != nil || n == 0 {
			return resp.ErrProtocol
		}
		for range n {
			arg, err := w.Text()
			if err != nil {
				return err
			}
			args = append(args, arg)
		}
		if err := visit(c.db, args); err != nil {
			return err
		}
	}
	return nil
}

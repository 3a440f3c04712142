package copier

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// connSet holds one worker's connections to the source or the target.
type connSet struct {
	place *Place
	conns map[string]*pipeline.Conn
}

func (l *connSet) close() {
	for _, c := range l.conns {
		c.Close()
	}
	l.conns = nil
}

// conn returns the connection to an address, with a database selected.
func (l *connSet) conn(ctx context.Context, addr string, db int) (c *pipeline.Conn, err error) {
	if l.place.slots != nil && db != 0 {
		return nil, permanentError{fmt.Errorf("%s is %s, which has database 0 only, and there are keys in database %d", l.place.entry.Addr, l.place.Kind, db)}
	}
	if c = l.conns[addr]; c == nil {
		if c, err = dial(ctx, l.place.at(addr)); err != nil {
			return nil, err
		}
		if l.place.proxied && addr == l.place.entry.Addr {
			if _, err := c.One(ctx, "READWRITE"); err != nil { // read from masters only
				c.Close()
				return nil, err
			}
		}
		if l.conns == nil {
			l.conns = map[string]*pipeline.Conn{}
		}
		l.conns[addr] = c
	}
	return c, c.Select(ctx, db)
}

// route holds the addresses at which a key is read and written.
type route struct{ from, to string }

// worker copies pages of keys over its own connections.
type worker struct {
	from, to  connSet
	transfers map[route]*mover.Transfer
}

func (p *worker) close() {
	p.from.close()
	p.to.close()
	clear(p.transfers)
}

// copy routes the keys of a page to the copy engine. It returns those that exceed the limits.
func (p *worker) copy(ctx context.Context, keys page, format mover.Format, limits fence.Limits) (big [][]byte, err error) {
	routes := map[route][][]byte{}
	for _, key := range keys.keys {
		r := route{p.from.place.endpoint(key), p.to.place.endpoint(key)}
		routes[r] = append(routes[r], key)
	}
	for r, names := range routes {
		from, err := p.from.conn(ctx, r.from, keys.db)
		if err != nil {
			return nil, err
		}
		to, err := p.to.conn(ctx, r.to, keys.db)
		if err != nil {
			return nil, err
		}
		if p.transfers[r] == nil {
			p.transfers[r] = mover.NewTransfer(from, to, format)
		}
		skipped, err := p.transfers[r].Copy(ctx, mover.Batch{DB: keys.db, Keys: names, Persistent: keys.persistent, Big: limits})
		if err != nil {
			return nil, err
		}
		big = append(big, skipped...)
	}
	return big, nil
}

// permanentError marks an error that retrying cannot fix.
type permanentError struct{ error }

func (h permanentError) Unwrap() error { return h.error }

// isTemporary reports whether an error may resolve on its own, for example after a restart or failover.
func isTemporary(err error) bool {
	if errors.Is(err, redis.ErrLoading) || errors.Is(err, redis.ErrBusy) {
		return true
	}
	if errors.As(err, new(permanentError)) || errors.As(err, new(*mover.KeyError)) || errors.Is(err, ErrAgain) {
		return false
	}
	reply, refused := errors.AsType[*resp.ServerError](err)
	return !refused || slices.Contains(temporaryCodes, reply.Code)
}

// temporaryCodes are the error replies that resolve with time or after refreshing the slot map.
var temporaryCodes = []string{"MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "BUSY", "READONLY", "MASTERDOWN", "MISCONF", "NOREPLICAS", "OOM"}

func quoteKey(key []byte) string { return strconv.QuoteToASCII(string(key[:min(len(key), 64)])) }

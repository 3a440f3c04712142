package trial

import (
	"context"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
)

// static is a key that is written before the run and never changes. Static keys lengthen migrations, and all must exist at the end.
type static struct {
	value string
	at    int64 // expiry in Unix milliseconds, or 0 for none
}

func staticOf(i int, begin time.Time) (key string, s static) {
	key = "static:" + strconv.Itoa(i)
	h := fnv.New32a()
	h.Write([]byte(key))
	n := int(h.Sum32())
	s.value = strings.Repeat(strconv.Itoa(n)+".", 5+n%40)
	if i%4 == 0 {
		s.at = begin.UnixMilli() + int64(1+n%72)*3600_000
	}
	return key, s
}

// fillTimeout bounds the writing of the static keys. It is generous, because a node on a slow machine may initially fail to reach a
// server.
const fillTimeout = time.Minute

// fill writes the static keys.
func (l *load) fill(ctx context.Context) error {
	begin := time.Now()
	const batch = 500
	for at, db := range databases {
		var cmds [][]string
		for i := range l.opt.Keys {
			if (i%5 == 4) != (at == 1) {
				continue
			}
			key, s := staticOf(i, begin)
			l.statics[db][key] = s
			cmd := []string{"SET", key, s.value}
			if s.at > 0 {
				cmd = append(cmd, "PXAT", strconv.FormatInt(s.at, 10))
			}
			cmds = append(cmds, cmd)
		}
		for some := range slices.Chunk(cmds, batch) {
			for {
				err := l.set(ctx, db, some)
				if err == nil {
					break
				}
				if time.Since(begin) > fillTimeout || ctx.Err() != nil {
					return fmt.Errorf("fill: %w", err)
				}
				lab.Sleep(ctx, 100*time.Millisecond)
			}
		}
	}
	return nil
}

func (l *load) set(ctx context.Context, db int, cmds [][]string) error {
	conn, err := resp.Dial(ctx, resp.ClientOptions{Addr: l.nodes[0], DB: db, Timeout: 30 * time.Second})
	if err != nil {
		return err
	}
	defer conn.Close()
	replies, err := conn.Pipeline(ctx, cmds...)
	for _, r := range replies {
		if err == nil {
			err = r.Err()
		}
	}
	return err
}

func (w *worker) readStatic() {
	for {
		key := "static:" + strconv.Itoa(w.random.IntN(w.opt.Keys))
		s, ok := w.statics[w.db][key]
		if !ok {
			continue
		}
		r := w.send([]string{"GET", key})
		if r.outcome == ledger.Done && flat(r.reply) != s.value {
			w.rec.found(Lost, nil, "%s in database %d: read %q between %s and %s, want %q", key, w.db, flat(r.reply), stamp(r.begin), stamp(r.end), s.value)
		}
		return
	}
}

// expiringKey is a key that is written once with a short TTL. It must exist until it expires, and never afterwards.
type expiringKey struct {
	key, value string
	db         int

	alive, gone int64 // recorder times: the key must exist until alive, and must not exist after gone
	written     int64 // when the write was acknowledged
}

// missed is an expiring key that disappeared too early. A failover may explain the loss.
type missed struct {
	*expiringKey
	at      int64
	history []string
}

// expiryTolerance allows for rounding and for clock differences between servers.
const expiryTolerance = int64(time.Second)

// useExpiringKey writes a new expiring key or reads a recent one.
func (w *worker) useExpiringKey() {
	if w.random.IntN(3) == 0 {
		life := int64(300+w.random.IntN(4000)) * int64(time.Millisecond)
		f := &expiringKey{key: w.freshName("fleeting:"), db: w.db}
		f.value = "of " + f.key
		r := w.send([]string{"SET", f.key, f.value, "PX", strconv.FormatInt(life/1e6, 10)})
		switch r.outcome {
		case ledger.Failed:
			return
		case ledger.Done:
			f.alive = r.begin + life - expiryTolerance
			f.gone = r.end + life + expiryTolerance
			f.written = r.end
		case ledger.Unknown: // the write may still be applied much later
			f.gone = endOfTime
		}
		w.mu.Lock()
		w.expiring = append(w.expiring, f)
		w.mu.Unlock()
		return
	}
	w.mu.Lock()
	var f *expiringKey
	if n := len(w.expiring); n > 0 {
		f = w.expiring[n-1-w.random.IntN(min(n, 60))]
	}
	w.mu.Unlock()
	if f == nil || f.db != w.db {
		return
	}
	r := w.send([]string{"GET", f.key})
	if r.outcome != ledger.Done {
		return
	}
	history := []string{fmt.Sprintf("surely there until %s, surely gone from %s", stamp(f.alive), stamp(f.gone))}
	switch {
	case r.reply.IsNil() && r.end < f.alive:
		w.mu.Lock()
		w.missed = append(w.missed, missed{f, r.begin, append(history, fmt.Sprintf("not there between %s and %s", stamp(r.begin), stamp(r.end)))})
		w.mu.Unlock()
	case !r.reply.IsNil() && r.begin > f.gone:
		w.rec.found(Resurrected, history, "%s in database %d was there between %s and %s", f.key, f.db, stamp(r.begin), stamp(r.end))
	case !r.reply.IsNil() && r.reply.Text() != f.value:
		w.rec.found(Wrong, history, "%s in database %d: %q", f.key, f.db, r.reply.Text())
	}
}

// checkMissed reports the prematurely missing expiring keys that no failover explains.
func (t *trial) checkMissed() {
	counted := map[string]bool{}
	for _, m := range t.load.missed {
		promotions := slices.DeleteFunc(t.reverts(m.key, m.written, m.at), func(u promotion) bool { return u.since > m.written })
		switch {
		case len(promotions) == 0:
			t.rec.found(Lost, m.history, "%s in database %d was not there", m.key, m.db)
		case !counted[m.key]:
			counted[m.key] = true
			t.lose(m.key, 1, promotions)
		}
	}
}

package trial

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
)

// popular is a key that is read often enough for every node to serve it from the hot-key cache. One client writes it through random
// nodes. A read must not return a value that was overwritten through the same node, or more than staleLimit ago.
type popular struct {
	key string

	mu sync.Mutex
	// writes is in order; the first write has the value 1.
	writes []popularWrite
	stale  []staleRead
}

type popularWrite struct {
	node int
	end  int64 // the time of the acknowledgment, or 0 if there was none
}

// staleRead is a read that only a failover can explain: it began after a newer value had been acknowledged.
type staleRead struct {
	got, node  int
	begin, end int64
	newer      int
	write      popularWrite // the write of the newer value
}

const (
	staleLimit = int64(100 * time.Millisecond)
	// Each node receives popularBursts pipelines of popularReads reads, followed by popularPause. The first reads populate its
	// cache.
	popularBursts = 5
	popularReads  = 20
	popularPause  = 50 * time.Millisecond
	// popularWrites is the number of writes after which a new key replaces the active one.
	popularWrites = 100
)

// hotKeyReads returns the hot-key-reads setting. It is far above a register's read rate, because registers must never be cached,
// and far below a popular key's rate even on a slow machine.
func (o Options) hotKeyReads() int { return max(o.Rate/15, 200) }

// newPopular activates a new key. Only the writer calls it.
func (l *load) newPopular() *popular {
	p := &popular{key: l.freshName("popular:")}
	l.mu.Lock()
	l.popular = append(l.popular, p)
	l.mu.Unlock()
	return p
}

// latestPopular returns the active key, or nil if there is none yet.
func (l *load) latestPopular() *popular {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.popular) == 0 {
		return nil
	}
	return l.popular[len(l.popular)-1]
}

func (l *load) popularClient(node int) *client {
	return &client{nodes: l.nodes[node : node+1], db: databases[0], timeout: l.opt.clientTimeout(), random: rand.New(rand.NewPCG(l.opt.Seed, uint64(node)))}
}

// writePopular writes the active key until ctx is canceled.
func (l *load) writePopular(ctx context.Context) {
	clients := make([]*client, len(l.nodes))
	for i := range clients {
		clients[i] = l.popularClient(i)
		defer clients[i].close()
	}
	p := l.newPopular()
	for ctx.Err() == nil {
		node := rand.IntN(len(clients))
		soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond) // on timeout, try another node
		connected := clients[node].connect(soon)
		cancel()
		if !connected {
			continue
		}
		reply, o := clients[node].do([]string{"SET", p.key, strconv.Itoa(len(p.writes) + 1)})
		if err := reply.Err(); err != nil && o == ledger.Done {
			l.rec.found(Wrong, nil, "SET %s returned %v", p.key, err)
		}
		w := popularWrite{node: node}
		if o == ledger.Done {
			w.end = l.rec.now()
		}
		p.mu.Lock()
		p.writes = append(p.writes, w)
		p.mu.Unlock()
		if o == ledger.Unknown || len(p.writes) >= popularWrites { // an unknown write may be applied much later
			p = l.newPopular()
		}
		lab.Sleep(ctx, time.Duration(rand.IntN(100))*time.Millisecond)
	}
}

// readPopular reads the active key through one node until ctx is canceled.
func (l *load) readPopular(ctx context.Context, node int) {
	c := l.popularClient(node)
	defer c.close()
	for burst := 1; c.connect(ctx); burst++ {
		if p := l.latestPopular(); p != nil && !l.readOnce(c, p, node) {
			c.close()
		}
		if burst%popularBursts == 0 {
			lab.Sleep(ctx, popularPause)
		}
	}
}

// readOnce sends one pipeline of reads, and returns false if the connection fails.
func (l *load) readOnce(c *client, p *popular, node int) bool {
	begin := l.rec.now()
	replies, err := c.conn.Pipeline(context.Background(), slices.Repeat([][]string{{"GET", p.key}}, popularReads)...)
	end := l.rec.now()
	for _, r := range replies {
		if r.Err() == nil {
			got, _ := strconv.Atoi(r.Text()) // 0 before the first write
			p.see(staleRead{got: got, node: node, begin: begin, end: end})
		}
	}
	return err == nil
}

// see records a read as stale if its value had already been overwritten.
func (p *popular) see(r staleRead) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, w := range p.writes[min(r.got, len(p.writes)):] {
		if since := r.begin - w.end; w.end > 0 && since > 0 && (w.node == r.node || since > staleLimit) {
			r.newer, r.write = r.got+i+1, w
			p.stale = append(p.stale, r)
			return
		}
	}
}

// checkPopular reports stale reads that no failover explains.
func (t *trial) checkPopular() {
	for _, p := range t.load.popular {
		for _, r := range p.stale {
			failovers := t.reverts(p.key, r.write.end, r.end)
			if !slices.ContainsFunc(failovers, func(u promotion) bool { return u.since <= r.write.end }) {
				t.rec.found(Wrong, nil, "%s was %d at node %d between %s and %s, but %d had been acknowledged by node %d at %s",
					p.key, r.got, r.node+1, stamp(r.begin), stamp(r.end), r.newer, r.write.node+1, stamp(r.write.end))
				break // report each key only once
			}
		}
	}
}

// checkCaches confirms that the hot-key caches were exercised, by requiring cache hits on the settled cluster.
func (t *trial) checkCaches(ctx context.Context) {
	for begin := time.Now(); time.Since(begin) < t.opt.JobTimeout && ctx.Err() == nil; lab.Sleep(ctx, 200*time.Millisecond) {
		r, err := t.site.sendAny(ctx, "CODIS.REQUESTS")
		if reads := lab.Fields(r)["cached-reads-per-second"]; err == nil && reads != "" && reads != "0" {
			t.rec.event("%s reads per second are served from the caches", reads)
			return
		}
	}
	if ctx.Err() == nil {
		t.rec.found(Wrong, nil, "no read is served from the hot-key cache")
	}
}

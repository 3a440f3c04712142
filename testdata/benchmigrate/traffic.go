package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/lab"
)

// traffic holds the measurements of the live traffic's clients.
type traffic struct {
	mu        sync.Mutex
	began     time.Time
	latencies []float64 // in ms, measured from each request's scheduled time
	samples   []sample
	errors    int
	lastError string
}

// sample is the scheduled time of one request and its latency in ms.
type sample struct {
	due  time.Time
	took float64
}

func (t *traffic) add(samples []sample, errors int, last string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.samples = append(t.samples, samples...)
	for _, s := range samples {
		t.latencies = append(t.latencies, s.took)
	}
	t.errors += errors
	if last != "" {
		t.lastError = last
	}
}

// load sends requests at a fixed rate until ctx is canceled. Each connection follows a fixed schedule, and latency is measured from
// the scheduled time. This avoids coordinated omission: a stall also counts against the requests that it delayed.
func (b *bench) load(ctx context.Context) *traffic {
	t := &traffic{began: time.Now()}
	var wg sync.WaitGroup
	for i := range b.conns {
		wg.Go(func() { b.loadOne(ctx, i, t) })
	}
	wg.Wait()
	return t
}

// client is a connection of the live traffic.
type client interface {
	Do(ctx context.Context, cmd ...string) (resp.Reply, error)
	Close() error
}

// dialNode connects a client to one of the nodes.
func (b *bench) dialNode(ctx context.Context, id int) (client, error) {
	return resp.Dial(ctx, resp.ClientOptions{Addr: b.nodes[id%len(b.nodes)], Timeout: 30 * time.Second})
}

func (b *bench) loadOne(ctx context.Context, id int, t *traffic) {
	c, err := b.open(ctx, id)
	if err != nil {
		t.add(nil, 1, err.Error())
		return
	}
	defer c.Close()
	random := rand.New(rand.NewPCG(uint64(id), 1))
	value := strings.Repeat("v", b.size)
	every := time.Duration(b.conns) * time.Second / time.Duration(b.rate)
	due := time.Now().Add(time.Duration(random.Int64N(int64(every))))
	var samples []sample
	failures, last := 0, ""
	for ; ; due = due.Add(every) {
		select {
		case <-ctx.Done():
			t.add(samples, failures, last)
			return
		case <-time.After(time.Until(due)):
		}
		k := random.IntN(b.keys)
		cmd := []string{"GET", key(k)}
		if random.IntN(5) == 0 {
			cmd = b.set(k, value)
		}
		reply, err := c.Do(context.Background(), cmd...)
		samples = append(samples, sample{due, float64(time.Since(due).Microseconds()) / 1000})
		if err == nil && reply.IsNil() {
			err = fmt.Errorf("%s is not there", key(k))
		}
		if err != nil {
			failures, last = failures+1, err.Error()
		}
	}
}

// timelineStep is the period that one row of a timeline covers.
const timelineStep = 50 * time.Millisecond

// timeline tabulates, for each timelineStep, the number of scheduled requests, their latencies, and how many exceeded limit (in
// ms). It shows which phase causes a high p99.
func (t *traffic) timeline(limit float64) lab.Table {
	table := lab.Table{{"ms", "requests", "p50", "p99", "longest", fmt.Sprintf("above %.1f ms", limit)}}
	slices.SortFunc(t.samples, func(a, b sample) int { return a.due.Compare(b.due) })
	for first := 0; first < len(t.samples); {
		from := t.samples[first].due.Sub(t.began).Truncate(timelineStep)
		var took []float64
		above := 0
		for ; first < len(t.samples) && t.samples[first].due.Sub(t.began) < from+timelineStep; first++ {
			took = append(took, t.samples[first].took)
			if t.samples[first].took > limit {
				above++
			}
		}
		ms := func(share float64) string { return fmt.Sprintf("%.2f", lab.Percentile(took, share)) }
		table = append(table, []string{strconv.FormatInt(from.Milliseconds(), 10), strconv.Itoa(len(took)), ms(0.5), ms(0.99), ms(1), strconv.Itoa(above)})
	}
	return table
}

// probe reads one key repeatedly, so that it observes every pause of the key's slot. It returns the maximum latency in ms.
func (b *bench) probe(ctx context.Context, id int, slot int) (longest float64, err error) {
	k := ""
	for i := 0; topology.SlotOf([]byte(k)) != slot || i == 0; i++ {
		k = key(i)
	}
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: b.nodes[id%len(b.nodes)], Timeout: 30 * time.Second})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for ctx.Err() == nil {
		begin := time.Now()
		if _, err := c.Do(context.Background(), "GET", k); err != nil {
			return 0, err
		}
		longest = max(longest, float64(time.Since(begin).Microseconds())/1000)
		time.Sleep(probePause) // leaves CPU time for the migration
	}
	return longest, nil
}

// probePause is the interval between a probe's reads, and so the most by which it can underestimate a pause.
const probePause = 5 * time.Millisecond

// staying is the first slot of the control range, which is not migrated while pauses are measured.
const staying = topology.SlotCount * 31 / 32

// waits holds the maximum latency of each probed slot, in ms.
type waits struct{ moving, staying []float64 }

// probeAll probes evenly spaced migrating and control slots until ctx is canceled.
func (b *bench) probeAll(ctx context.Context) (w waits, err error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	watch := func(id, slot int, to *[]float64) {
		wg.Go(func() {
			longest, probeErr := b.probe(ctx, id, slot)
			mu.Lock()
			defer mu.Unlock()
			*to = append(*to, longest)
			if probeErr != nil {
				err = probeErr
			}
		})
	}
	for i := range b.probes {
		watch(i, i*staying/b.probes, &w.moving)
		if i%4 == 0 {
			watch(i, staying+i/4%(topology.SlotCount-staying), &w.staying)
		}
	}
	wg.Wait()
	return w, err
}

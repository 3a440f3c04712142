package trial

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// watch records replication offsets, slot owners and the cluster's history during a trial. They determine which writes a failover
// may lose.
type watch struct {
	mu      sync.Mutex
	samples map[*member][]sample
	owners  map[*member][]ownership // by node, because a partitioned node keeps an old topology
	changes map[uint64]historyEntry
	// cut holds, for each server, the time until which a network fault may deliver delayed requests to it.
	cut map[*member]int64
}

// sample is a server's replication state at one time. Its offset includes every write acknowledged before that time.
type sample struct {
	at      int64
	replica bool
	linked  bool
	runID   string
	// replID and replID2 are the current and previous replication IDs. fork is the offset at which they diverge.
	replID, replID2 string
	offset, fork    int64
	// reads counts commands that only clients send, and that are never replicated.
	reads int64
}

// ownership is a node's reply to CODIS.SLOTS at a time.
type ownership struct {
	at     int64
	groups map[int][]int // by slot: the owner and any migration target
}

// historyEntry is an entry of CODIS.HISTORY.
type historyEntry struct {
	at   int64 // in recorder time
	what string
}

const (
	sampleInterval   = 50 * time.Millisecond
	topologyInterval = 300 * time.Millisecond
	// settled is the time after a server's demotion by which all requests in flight have arrived.
	settled = int64(time.Second)
)

func newWatch() *watch {
	return &watch{samples: map[*member][]sample{}, owners: map[*member][]ownership{}, changes: map[uint64]historyEntry{}, cut: map[*member]int64{}}
}

// run samples all servers and nodes until ctx is canceled.
func (w *watch) run(ctx context.Context, t *trial) {
	var all sync.WaitGroup
	for _, g := range t.site.groups {
		for _, m := range g.servers {
			all.Go(func() { w.sampleServer(ctx, t, m) })
		}
	}
	for _, n := range t.site.nodes {
		all.Go(func() {
			for ctx.Err() == nil {
				w.readTopology(ctx, t, n)
				lab.Sleep(ctx, topologyInterval)
			}
		})
	}
	all.Wait()
}

// sampleServer samples one server directly until ctx is canceled.
func (w *watch) sampleServer(ctx context.Context, t *trial, m *member) {
	var c *resp.Client
	for ; ctx.Err() == nil; lab.Sleep(ctx, sampleInterval) {
		if c == nil {
			var err error
			if c, err = resp.Dial(ctx, resp.ClientOptions{Addr: m.addr, DialTimeout: time.Second, Timeout: time.Second}); err != nil {
				c = nil
				continue
			}
		}
		s := sample{at: t.rec.now()}
		replies, err := c.Pipeline(ctx, []string{"INFO", "replication"}, []string{"INFO", "commandstats"}, []string{"INFO", "server"})
		if err != nil || replies[0].Err() != nil {
			c.Close()
			c = nil
			continue
		}
		s.read(resp.ParseInfo(replies[0].Text()))
		s.reads = clientReads(resp.ParseInfo(replies[1].Text()))
		s.runID = resp.ParseInfo(replies[2].Text())["run_id"]
		w.add(t, m, s)
	}
	if c != nil {
		c.Close()
	}
}

func (s *sample) read(f map[string]string) {
	s.replica, s.linked = f["role"] == "slave", f["master_link_status"] == "up"
	s.replID, s.replID2 = f["master_replid"], f["master_replid2"]
	s.offset, _ = strconv.ParseInt(f["master_repl_offset"], 10, 64)
	second, _ := strconv.ParseInt(f["second_repl_offset"], 10, 64)
	s.fork = second - 1 // second_repl_offset is the first offset after the fork
}

// clientReads counts the calls of commands that only the load's clients send.
func clientReads(f map[string]string) int64 {
	sum := int64(0)
	for _, name := range []string{"eval_ro", "mget"} {
		calls, _, _ := strings.Cut(strings.TrimPrefix(f["cmdstat_"+name], "calls="), ",")
		n, _ := strconv.ParseInt(calls, 10, 64)
		sum += n
	}
	return sum
}

// add records a sample and checks that replicas serve no clients. The load reads only from masters, so new reads on a replica mean
// that some node still uses a former master.
func (w *watch) add(t *trial, m *member, s sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := w.samples[m]
	w.samples[m] = append(list, s)
	since := len(list)
	for since > 0 && list[since-1].quiet() && list[since-1].runID == s.runID {
		since--
	}
	if !s.quiet() || since == len(list) || s.at-list[since].at < settled || list[len(list)-1].at-list[since].at < settled || s.at < w.cut[m] {
		return
	}
	if before := list[len(list)-1]; s.reads > before.reads {
		t.rec.found(Wrong, nil, "%s has been a replica since %s, and clients' reads were served there: %d between %s and %s",
			m.name, stamp(list[since].at), s.reads-before.reads, stamp(before.at), stamp(s.at))
	}
}

func (s sample) quiet() bool { return s.replica && s.linked }

// noteCut records that delayed requests may reach a server until the given time.
func (w *watch) noteCut(m *member, until int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut[m] = until
}

// noteHealed records that delayed requests are being delivered now.
func (w *watch) noteHealed(m *member, r *recorder) { w.noteCut(m, r.now()+settled) }

// readTopology records one node's view of the slot owners and the history.
func (w *watch) readTopology(ctx context.Context, t *trial, node *member) {
	at := t.rec.now()
	slots, err := t.site.send(ctx, node, "CODIS.SLOTS")
	if err != nil {
		return
	}
	o := ownership{at: at, groups: map[int][]int{}}
	for _, row := range slots.Array { // start end phase group master target
		groups := []int{int(row.Array[3].Int)}
		if target := row.Array[5]; !target.IsNil() {
			groups = append(groups, int(target.Int))
		}
		for slot := row.Array[0].Int; slot <= row.Array[1].Int; slot++ {
			o.groups[int(slot)] = groups
		}
	}
	history, err := t.site.send(ctx, node, "CODIS.HISTORY", "200", "DETAILS")
	if err != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.owners[node] = append(w.owners[node], o)
	for _, row := range history.Array { // epoch at who what
		epoch := uint64(row.Array[0].Int)
		if _, known := w.changes[epoch]; !known {
			w.changes[epoch] = historyEntry{at: t.rec.sinceBegin(row.Array[1].Int), what: row.Array[3].Text()}
		}
	}
}

// owned reports whether, according to any node, a group may have had a slot between two times.
func (w *watch) owned(slot, group int, from, to int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, owners := range w.owners {
		first, _ := slices.BinarySearchFunc(owners, from, func(o ownership, at int64) int { return int(o.at - at) })
		for i := max(0, first-1); i < len(owners); i++ {
			if slices.Contains(owners[i].groups[slot], group) {
				return true
			}
			if owners[i].at > to {
				break
			}
		}
	}
	return len(w.owners) == 0
}

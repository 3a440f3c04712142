package migrate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// memStore is an in-memory tasks.Store. It applies commands with the real state machine, and its barrier waits for explicit calls
// to ack.
type memStore struct {
	*topologytest.Memory

	mu      sync.Mutex
	acked   map[string]uint64
	barrier func(epoch uint64) []topology.Node // returns the unreachable nodes; may be nil
	lost    func() bool                        // reports whether to drop the reply to a proposal
	term    int                                // number of leaders so far
}

// leader is one leader's view of the store. It cannot commit once a newer leader exists.
type leader struct {
	*memStore
	term int
}

var errDeposed = errors.New("another node leads")

func (l leader) leads() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.memStore.term != l.term {
		return errDeposed
	}
	return nil
}

func (l leader) Confirm(ctx context.Context) error { return errors.Join(l.leads(), ctx.Err()) }

func (l leader) Propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	if err := l.leads(); err != nil {
		return topology.Outcome{}, err
	}
	return l.memStore.Propose(ctx, c)
}

func (s *memStore) lead() leader {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.term++
	return leader{s, s.term}
}

func newMemStore(tb testing.TB) *memStore {
	return &memStore{Memory: topologytest.New(tb), acked: map[string]uint64{}}
}

func (s *memStore) Propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	outcome, err := s.Memory.Propose(ctx, c)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && s.lost != nil && s.lost() {
		return topology.Outcome{}, errors.New("leadership lost, outcome unknown")
	}
	return outcome, err
}

// ack records that a node has adopted the table of an epoch.
func (s *memStore) ack(node string, epoch uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acked[node] = max(s.acked[node], epoch)
	s.Notify()
}

func (s *memStore) Barrier(ctx context.Context, epoch uint64) ([]topology.Node, error) {
	changed, stop := s.Subscribe()
	defer stop()
	for {
		s.mu.Lock()
		behind := ""
		for node, acked := range s.acked {
			if acked < epoch {
				behind = node
			}
		}
		unreachable := s.barrier
		s.mu.Unlock()
		if behind == "" {
			if unreachable != nil {
				return unreachable(epoch), nil
			}
			return nil, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("node %s has not acknowledged: %w", behind, ctx.Err())
		}
	}
}

// cluster is a store and some groups of real servers.
type cluster struct {
	tb      testing.TB
	store   *memStore
	servers map[int][]*resptest.Server // by group, master first
}

type layout struct {
	groups, replicas int
	args             []string
}

func newCluster(tb testing.TB, l layout) *cluster {
	tb.Helper()
	c := &cluster{tb: tb, store: newMemStore(tb), servers: map[int][]*resptest.Server{}}
	for id := 1; id <= l.groups; id++ {
		master := resptest.StartRedis(tb, append([]string{"--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"}, l.args...)...)
		c.servers[id] = []*resptest.Server{master}
		for range l.replicas {
			c.servers[id] = append(c.servers[id], resptest.StartRedis(tb, "--enable-debug-command", "yes", "--replicaof", "127.0.0.1", fmt.Sprint(master.Port)))
		}
		body := topology.GroupAdd{ID: id}
		for _, server := range c.servers[id] {
			body.Servers = append(body.Servers, topology.Server{Addr: server.Addr})
		}
		c.store.Must(body)
	}
	for id, servers := range c.servers {
		resptest.WaitFor(tb, fmt.Sprintf("replicas of group %d", id), func() bool {
			r, err := servers[0].Client(tb).Do(tb.Context(), "WAIT", fmt.Sprint(len(servers)-1), "100")
			return err == nil && r.Int >= int64(len(servers)-1)
		})
		for _, replica := range servers[1:] {
			replica.WaitLinked(tb) // the master counts a replica that is still loading
		}
	}
	return c
}

func (c *cluster) master(group int) *resptest.Server { return c.servers[group][0] }

// assign gives all slots to a group.
func (c *cluster) assign(group int) {
	c.tb.Helper()
	c.store.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: topology.SlotCount - 1, Group: group}}})
}

// migrate creates a migration job and returns its ID.
func (c *cluster) migrate(options topology.JobOptions, moves ...topology.SlotMove) uint64 {
	c.tb.Helper()
	return c.store.Must(topology.JobCreate{Kind: topology.JobMigrate, Moves: moves, Options: options})
}

// controller is a running Controller.
type controller struct {
	*Controller
	cancel context.CancelFunc
	done   chan struct{}
}

func (c *cluster) lead(change ...func(*Config)) *controller {
	c.tb.Helper()
	cfg := DefaultConfig()
	cfg.Store, cfg.Name, cfg.ReportEvery, cfg.Backoff, cfg.MaxBackoff = c.store.lead(), "n1", 200*time.Millisecond, 20*time.Millisecond, 200*time.Millisecond
	if testing.Verbose() && os.Getenv("MIGRATE_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	for _, f := range change {
		f(&cfg)
	}
	ctl, err := New(cfg)
	if err != nil {
		c.tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &controller{ctl, cancel, make(chan struct{})}
	go func() {
		defer close(l.done)
		ctl.Run(ctx)
	}()
	c.tb.Cleanup(l.stop)
	return l
}

// stop cancels the controller and waits for it to exit.
func (l *controller) stop() {
	l.cancel()
	<-l.done
}

func (c *cluster) job(id uint64) topology.Job { return c.store.State().Jobs[id] }

// waitDone waits until a job has finished.
func (c *cluster) waitDone(id uint64) {
	c.tb.Helper()
	deadline := time.Now().Add(resptest.Patience)
	for !c.job(id).State.Finished() {
		if time.Now().After(deadline) {
			j := c.job(id)
			c.tb.Fatalf("job %d is %s after %v: %q, batches %+v", id, j.State, resptest.Patience, j.Reason, j.Batches)
		}
		time.Sleep(5 * time.Millisecond) // poll interval
	}
}

// runID returns the run ID of a group's master.
func (c *cluster) runID(group int) string {
	c.tb.Helper()
	return resp.ParseInfo(resptest.Do(c.tb, c.master(group).Client(c.tb), "INFO", "server").Text())["run_id"]
}

// record stores the masters' run IDs in the state, as package failover does.
func (c *cluster) record() {
	c.tb.Helper()
	for id := range c.servers {
		info := resp.ParseInfo(resptest.Do(c.tb, c.master(id).Client(c.tb), "INFO").Text())
		c.store.Must(topology.ServerUpdate{Group: id, Server: topology.Server{Addr: c.master(id).Addr, RunID: info["run_id"], ReplID: info["master_replid"]}})
	}
}

// unthrottle lifts a job's rate limit.
func (c *cluster) unthrottle(job uint64) {
	c.store.Must(topology.JobLimit{ID: job, KeysPerSecond: 1_000_000})
}

// serving returns the group that serves a slot.
func (c *cluster) serving(slot int) int { return c.store.State().Slots[slot].Group }

// waitReason waits until a job's Reason contains part.
func (c *cluster) waitReason(job uint64, part string) {
	c.tb.Helper()
	resptest.WaitFor(c.tb, "the reason "+part, func() bool { return strings.Contains(c.job(job).Reason, part) })
}

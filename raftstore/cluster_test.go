package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

const testTimeout = resptest.Patience

// node is a Store with a client port that serves CODIS.PEER, as the router does.
type node struct {
	*Store
	tb     testing.TB
	cfg    Config
	client net.Listener
	store  atomic.Pointer[Store]
}

// testConfig returns a Config with a new directory, short polling intervals and long timeouts, so that a stall on a busy machine
// causes no elections.
func testConfig(tb testing.TB, id string) Config {
	cfg := DefaultConfig()
	cfg.ID, cfg.Dir = id, filepath.Join(tb.TempDir(), id)
	cfg.PeerAddr, cfg.Version, cfg.Secret = freeAddr(tb), "1.0", "hush"
	cfg.Network = new(resptest.Network)
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaseTimeout = 5*time.Second, 5*time.Second, 5*time.Second
	cfg.PeerTimeout, cfg.ReconcileInterval = 5*time.Second, 100*time.Millisecond
	cfg.RetryMin, cfg.RetryMax = 10*time.Millisecond, 200*time.Millisecond
	cfg.DiskTimeout = 500 * time.Millisecond
	cfg.LockTimeout = 2 * time.Second // a concurrently forked process briefly inherits the lock
	cfg.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
	if testing.Verbose() && os.Getenv("RAFTSTORE_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelInfo})).With("node", id)
	}
	return cfg
}

// freeAddr returns an address that nothing else can take while its node is stopped.
func freeAddr(tb testing.TB) string { return "127.0.0.1:" + strconv.Itoa(resptest.FreePort(tb)) }

// newNode returns an unopened node. Its client port is already listening, so that it can serve as a join address.
func newNode(tb testing.TB, id string, join ...*node) *node {
	tb.Helper()
	n := &node{tb: tb, cfg: testConfig(tb, id)}
	for _, other := range join {
		n.cfg.Join = append(n.cfg.Join, other.client.Addr().String())
	}
	n.listen()
	tb.Cleanup(func() { n.client.Close(); n.kill() })
	return n
}

// listen opens a client port that serves CODIS.PEER.
func (n *node) listen() {
	n.tb.Helper()
	ln := resptest.Listen(n.tb, "tcp", freeAddr(n.tb))
	n.client, n.cfg.ClientAdvertise = ln, ln.Addr().String()
	server := redcon.NewServer("", func(conn redcon.Conn, cmd redcon.Command) {
		store := n.store.Load()
		if store == nil || !strings.EqualFold(string(cmd.Args[0]), "CODIS.PEER") {
			conn.WriteError("ERR not now")
			return
		}
		cluster, id, peerAddr := store.PeerInfo()
		conn.WriteArray(3)
		conn.WriteBulkString(cluster)
		conn.WriteBulkString(id)
		conn.WriteBulkString(peerAddr)
	}, nil, nil)
	go server.Serve(ln) // ends when ln is closed
}

// open opens the store, and fails the test on error.
func (n *node) open() *node {
	n.tb.Helper()
	if err := n.tryOpen(); err != nil {
		n.tb.Fatalf("open %s: %v", n.cfg.ID, err)
	}
	return n
}

func (n *node) tryOpen() error {
	store, err := Open(n.tb.Context(), n.cfg)
	if err != nil {
		return err
	}
	n.Store = store
	n.store.Store(store)
	return nil
}

// kill stops the node without transferring leadership or releasing its lease, like SIGKILL.
func (n *node) kill() {
	n.tb.Helper()
	if n.Store == nil {
		return
	}
	n.store.Store(nil)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := n.Store.stop(ctx); err != nil {
		n.tb.Errorf("kill %s: %v", n.cfg.ID, err)
	}
	n.Store = nil
}

// close shuts the node down cleanly, like SIGTERM.
func (n *node) close() {
	n.tb.Helper()
	n.store.Store(nil)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := n.Store.Close(ctx); err != nil {
		n.tb.Errorf("close %s: %v", n.cfg.ID, err)
	}
	n.Store = nil
}

// waitFailed waits until the store has failed.
func (n *node) waitFailed() {
	n.tb.Helper()
	select {
	case <-n.Failed():
	case <-time.After(testTimeout):
		n.tb.Fatal("the node keeps running")
	}
}

// fillDisk makes log writes fail until repairDisk.
func (n *node) fillDisk() {
	n.logs.before.Store(new(func() error { return errors.New("no space left on device") }))
}

func (n *node) repairDisk() { n.logs.before.Store(nil) }

// hangDisk blocks log writes until release is called.
func (n *node) hangDisk() (release func()) {
	released := make(chan struct{})
	n.logs.before.Store(new(func() error { <-released; return nil }))
	return sync.OnceFunc(func() { close(released) })
}

// newCluster starts nodes n1, n2, ..., all members.
func newCluster(tb testing.TB, size int) []*node {
	tb.Helper()
	return newClusterWith(tb, size, func(*Config) {})
}

// fastElections shortens Raft's timeouts. A test that uses it must tolerate leader changes at any time.
func fastElections(cfg *Config) {
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaseTimeout = 250*time.Millisecond, 250*time.Millisecond, 200*time.Millisecond
}

func newClusterWith(tb testing.TB, size int, change func(*Config)) []*node {
	tb.Helper()
	var nodes []*node
	for i := range size {
		n := newNode(tb, fmt.Sprintf("n%d", i+1))
		if i > 0 {
			// Join through different nodes, to exercise forwarding.
			n.cfg.Join = []string{nodes[(i-1)%len(nodes)].client.Addr().String()}
		}
		change(&n.cfg)
		nodes = append(nodes, n.open())
	}
	resptest.WaitFor(tb, "all nodes to be settled", func() bool { return settled(nodes...) })
	return nodes
}

// settled reports whether the nodes agree on the epoch, the membership and the full number of voters.
func settled(nodes ...*node) bool {
	voters := min(len(nodes), topology.MaxVoters)
	epoch := nodes[0].State().Epoch
	for _, n := range nodes {
		status, state := n.Status(), n.State()
		if !status.Joined || status.LeaderID == "" || len(state.Nodes) != len(nodes) || state.Voters() != voters ||
			len(status.Voters) != voters || len(status.Nonvoters) != len(nodes)-voters || state.Epoch != epoch {
			return false
		}
	}
	return true
}

func leaderOf(tb testing.TB, nodes []*node) *node {
	tb.Helper()
	var leader *node
	resptest.WaitFor(tb, "a leader that is agreed on", func() bool {
		for _, n := range nodes {
			if n.Store != nil && n.IsLeader() {
				leader = n
			}
		}
		if leader == nil || leader.Store == nil {
			return false
		}
		for _, n := range nodes {
			if n.Store != nil && n.leaderID() != leader.cfg.ID {
				return false
			}
		}
		return true
	})
	return leader
}

// others returns nodes with one node omitted.
func others(nodes []*node, without *node) []*node {
	var rest []*node
	for _, n := range nodes {
		if n != without {
			rest = append(rest, n)
		}
	}
	return rest
}

// mustPropose commits a command through n, and fails the test if it is refused.
func mustPropose(tb testing.TB, n *node, body topology.Body) topology.Outcome {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	defer cancel()
	outcome, err := n.Propose(ctx, topology.Command{Who: "test", Body: body})
	if err == nil {
		err = outcome.Err()
	}
	if err != nil {
		tb.Fatalf("propose %T through %s: %v", body, n.cfg.ID, err)
	}
	return outcome
}

func setting(i int) topology.Body {
	return topology.SettingSet{Name: "maxclients", Value: fmt.Sprint(i)}
}

func settingOf(name, value string) topology.Body {
	return topology.SettingSet{Name: name, Value: value}
}

func group(id int) topology.Body {
	return topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: fmt.Sprintf("127.0.0.1:%d", 7000+id)}}}
}

// tableOf returns the node's encoded table.
func tableOf(tb testing.TB, n *node) string {
	tb.Helper()
	data, err := n.State().Encode()
	if err != nil {
		tb.Fatal(err)
	}
	return string(data)
}

// sameTables waits until all nodes have the same table, and returns it.
func sameTables(tb testing.TB, nodes ...*node) string {
	tb.Helper()
	tables := make([]string, len(nodes))
	resptest.WaitFor(tb, "equal epochs", func() bool {
		epoch := nodes[0].State().Epoch
		for i, n := range nodes {
			before := n.State().Epoch
			if tables[i] = tableOf(tb, n); before != epoch || n.State().Epoch != epoch {
				return false
			}
		}
		return true
	})
	for i, n := range nodes {
		if tables[i] != tables[0] {
			tb.Errorf("%s has the table\n%s\nwant\n%s", n.cfg.ID, tables[i], tables[0])
		}
	}
	return tables[0]
}

// errCut is returned by connections to or from a partitioned node.
var errCut = errors.New("the link is cut")

// links records which nodes are partitioned from all others.
type links struct {
	mu  sync.Mutex
	cut map[string]bool // guarded by mu
}

func (l *links) set(id string, cut bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut[id] = cut
}

func (l *links) up(a, b string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.cut[a] && !l.cut[b]
}

type cuttableConn struct {
	net.Conn
	up func() bool
}

func (c cuttableConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.up() {
		c.Conn.Close()
		return 0, errCut
	}
	return n, err
}

func (c cuttableConn) Write(p []byte) (int, error) {
	if !c.up() {
		c.Conn.Close()
		return 0, errCut
	}
	return c.Conn.Write(p)
}

// leased is a cluster whose nodes have leases.
type leased struct {
	tb      testing.TB
	now     func() int64 // the clock shared by all nodes
	nodes   []*node
	links   *links
	routers map[string]*router
}

// router is a fake router that acknowledges tables.
type router struct {
	limit atomic.Uint64 // the highest epoch to acknowledge
	stop  context.CancelFunc
	done  chan struct{}
}

// stallFreeClock returns a clock that skips periods in which the machine stalled, so that short leases do not expire spuriously. It
// runs until the test ends.
func stallFreeClock(tb testing.TB) func() int64 {
	const step, most = 2 * time.Millisecond, 20 * time.Millisecond
	var now atomic.Int64
	now.Store(Boottime())
	var running sync.WaitGroup
	running.Go(func() {
		for last := time.Now(); tb.Context().Err() == nil; {
			time.Sleep(step) // the clock's tick
			passed := time.Since(last)
			last = last.Add(passed)
			now.Add(int64(min(passed, most)))
		}
	})
	tb.Cleanup(running.Wait)
	return now.Load
}

// newLeased starts a cluster with the given lease length. change, if set, adjusts each node's configuration.
func newLeased(tb testing.TB, size int, length time.Duration, change func(*Config)) *leased {
	tb.Helper()
	c := &leased{tb: tb, now: stallFreeClock(tb), links: &links{cut: map[string]bool{}}, routers: map[string]*router{}}
	c.nodes = newClusterWith(tb, size, func(cfg *Config) {
		id := cfg.ID
		cfg.seams.wrap = func(to string, conn net.Conn) net.Conn {
			return cuttableConn{conn, func() bool { return c.links.up(id, to) }}
		}
		cfg.Clock = c.now
		if change != nil {
			change(cfg)
		}
	})
	// Change the settings before starting the routers, so that no lease of the default length is granted.
	changes := []topology.Body{
		topology.SettingSet{Name: "lease-renew", Value: (length / 10).String()}, topology.SettingSet{Name: "lease", Value: length.String()},
	}
	if length > lease.TimesOf(c.nodes[0].State()).Length {
		slices.Reverse(changes)
	}
	for _, change := range changes {
		mustPropose(tb, c.nodes[0], change)
	}
	for _, n := range c.nodes {
		c.route(n)
	}
	for _, n := range c.nodes {
		c.waitLease(n)
	}
	return c
}

// route starts a node's router.
func (c *leased) route(n *node) {
	ctx, cancel := context.WithCancel(context.Background())
	r := &router{stop: cancel, done: make(chan struct{})}
	r.limit.Store(^uint64(0))
	c.routers[n.cfg.ID] = r
	store := n.Store
	changed, end := store.Subscribe()
	go func() {
		defer close(r.done)
		defer end()
		tick := time.NewTicker(5 * time.Millisecond) // poll, since r.limit may change at any time
		defer tick.Stop()
		for {
			if epoch := store.State().Epoch; epoch <= r.limit.Load() {
				store.Acked(epoch)
			}
			select {
			case <-changed:
			case <-tick.C:
			case <-ctx.Done():
				return
			}
		}
	}()
	c.tb.Cleanup(func() { cancel(); <-r.done })
}

func (c *leased) waitLease(n *node) {
	c.tb.Helper()
	resptest.WaitFor(c.tb, "a lease of "+n.cfg.ID, func() bool { return n.LeaseUntil() > c.now() })
}

// hold commits a change and returns its epoch.
func (c *leased) hold(through *node) uint64 {
	c.tb.Helper()
	return mustPropose(c.tb, through, setting(int(through.State().Epoch%1000)+1)).Epoch
}

// barrier runs a barrier that must succeed, and returns the IDs of the nodes that did not acknowledge it.
func barrier(tb testing.TB, leader *node, epoch uint64) string {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	defer cancel()
	unreachable, err := leader.Barrier(ctx, epoch)
	if err != nil {
		tb.Fatal(err)
	}
	var ids []string
	for _, n := range unreachable {
		ids = append(ids, n.ID)
	}
	return strings.Join(ids, " ")
}

func (n *node) mustTransfer(to string) {
	n.tb.Helper()
	if err := n.TransferLeadership(n.tb.Context(), to); err != nil {
		n.tb.Fatal(err)
	}
}

func (n *node) mustRemove(r Removal) {
	n.tb.Helper()
	if err := n.RemoveNode(n.tb.Context(), r); err != nil {
		n.tb.Fatal(err)
	}
}

// withDeadFollower starts a cluster and kills one follower.
func withDeadFollower(t *testing.T, size int) (nodes []*node, leader, dead *node) {
	t.Helper()
	nodes = newCluster(t, size)
	leader = leaderOf(t, nodes)
	dead = others(nodes, leader)[0]
	dead.kill()
	return nodes, leader, dead
}

func killAll(nodes []*node) {
	for _, n := range nodes {
		n.kill()
	}
}

// wantTable reports an error unless the node's table is want.
func (n *node) wantTable(want string) {
	n.tb.Helper()
	if got := tableOf(n.tb, n); got != want {
		n.tb.Errorf("%s has the table\n%s\nwant\n%s", n.cfg.ID, got, want)
	}
}

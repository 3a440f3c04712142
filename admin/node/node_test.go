package node_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/demo"
	"codis/admin/node"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

const waitTimeout = resptest.Patience

// cluster is a set of nodes that run in the test's process, with the production wiring.
type cluster struct {
	tb    testing.TB
	cfgs  []config.Config
	nodes []*node.Node // nil while stopped
}

// newCluster starts a cluster and distributes all slots among the groups. Each group is a list of server addresses, with the master
// first.
func newCluster(tb testing.TB, nodes int, groups ...[]string) *cluster {
	tb.Helper()
	c := &cluster{tb: tb, cfgs: make([]config.Config, nodes), nodes: make([]*node.Node, nodes)}
	tb.Cleanup(func() {
		for i := range c.nodes {
			c.stop(i)
		}
	})
	for i := range nodes {
		c.cfgs[i] = newConfig(tb)
		c.cfgs[i].ID = fmt.Sprintf("n%d", i+1)
		if i > 0 {
			c.cfgs[i].Join = []string{c.nodes[0].Config.Addr}
		}
		c.start(i)
	}
	// New nodes become voters once they have caught up. Tests rely on the full majority.
	waitFor(tb, "all nodes to be voters", func() error {
		if voters := c.nodes[0].Store().State().Voters(); voters < nodes {
			return fmt.Errorf("%d voters", voters)
		}
		return nil
	})
	if nodes > 1 {
		relaxTimeouts(tb, c.addr(0))
	}
	if len(groups) > 0 {
		form(tb, c, groups...)
	}
	return c
}

// relaxTimeouts raises the lease and hold-deadline settings. With the defaults, a machine stall of a few seconds would expire
// leases and fail paused requests.
func relaxTimeouts(tb testing.TB, addr string) {
	tb.Helper()
	for _, setting := range []string{"hold-deadline", "lease"} {
		do(tb, addr, "CODIS.CONFIG", "SET", setting, "15s")
	}
}

// form creates the groups and assigns all slots to them.
func form(tb testing.TB, c *cluster, groups ...[]string) {
	tb.Helper()
	ctx := within(tb, waitTimeout)
	list := make([]demo.Group, len(groups))
	for i, servers := range groups {
		list[i] = demo.Group{ID: i + 1, Servers: servers}
	}
	if err := demo.Form(ctx, c.addr(0), list); err != nil {
		tb.Fatal(err)
	}
	if err := demo.WaitServed(ctx, c.addrs()); err != nil {
		tb.Fatal(err)
	}
}

func newConfig(tb testing.TB) config.Config {
	cfg := config.DefaultConfig()
	cfg.Dir = filepath.Join(tb.TempDir(), "node")
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = freeAddr(tb), freeAddr(tb), freeAddr(tb)
	return cfg
}

// freeAddr is an address to listen on that will be free again after a restart:
// the ports that the kernel picks for port 0 it also gives to outgoing
// connections, of which other tests have thousands. Ports below 12500 are the
// demo's, with those 10000 and 20000 above.
func freeAddr(tb testing.TB) string {
	tb.Helper()
	for range 100 {
		port := 12500 + rand.IntN(7000)
		if _, again := handedOut.LoadOrStore(port, true); !again && portFree(port) {
			return fmt.Sprintf("127.0.0.1:%d", port)
		}
	}
	tb.Fatal("no free port")
	return ""
}

// handedOut are the ports that freeAddr has returned, which may not be listened on yet.
var handedOut sync.Map

func portFree(port int) bool {
	_, err := resptest.TryPort(fmt.Sprintf("127.0.0.1:%d", port))
	return err == nil
}

// within returns the test's context with a timeout.
func within(tb testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(tb.Context(), d)
	tb.Cleanup(cancel)
	return ctx
}

// start starts a node and waits until it is ready, which requires a quorum.
func (c *cluster) start(i int) {
	c.tb.Helper()
	c.launch(i)
	c.waitReady(i)
}

// launch starts a node without waiting. A restarted node keeps its ports.
func (c *cluster) launch(i int) {
	c.tb.Helper()
	node, err := node.Start(c.tb.Context(), c.cfgs[i], testLogger(c.tb, c.cfgs[i].ID))
	if err != nil {
		c.tb.Fatalf("start node %d: %v", i+1, err)
	}
	c.nodes[i], c.cfgs[i] = node, node.Config
}

func (c *cluster) waitReady(i int) {
	c.tb.Helper()
	waitFor(c.tb, "node to be ready", func() error {
		if ok, reason := c.nodes[i].Ready(); !ok {
			return errors.New(reason)
		}
		return nil
	})
}

func (c *cluster) stop(i int) {
	c.tb.Helper()
	if c.nodes[i] == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := c.nodes[i].Close(ctx); err != nil {
		c.tb.Errorf("stop node %d: %v", i+1, err)
	}
	c.nodes[i] = nil
}

func (c *cluster) addr(i int) string { return c.nodes[i].Config.Addr }

func (c *cluster) addrs() []string {
	var list []string
	for _, n := range c.nodes {
		if n != nil {
			list = append(list, n.Config.Addr)
		}
	}
	return list
}

// testLogger returns a logger that writes warnings to the test's output.
func testLogger(tb testing.TB, id string) *slog.Logger {
	return slog.New(slog.NewTextHandler(tb.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})).With("node", id)
}

// noLease is part of the error that a node without a lease returns.
const noLease = "it has no lease"

// do sends one command on a new connection, and fails the test on an error. It retries while the node has no lease or the cluster
// has no leader, which a machine stall can cause.
func do(tb testing.TB, addr string, args ...string) (r resp.Reply) {
	tb.Helper()
	waitFor(tb, "a lease and a leader", func() (err error) {
		r, err = try(tb, addr, args...)
		if err != nil && !strings.Contains(err.Error(), noLease) && !strings.Contains(err.Error(), string(admin.CodeNoLeader)) {
			tb.Fatalf("%s to %s: %v", strings.Join(args, " "), addr, err)
		}
		return err
	})
	return r
}

func try(tb testing.TB, addr string, args ...string) (resp.Reply, error) {
	ctx, cancel := context.WithTimeout(tb.Context(), waitTimeout)
	defer cancel()
	client, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr})
	if err != nil {
		return resp.Reply{}, err
	}
	defer client.Close()
	return client.Do(ctx, args...)
}

// exportTopology returns a node's topology in the format of CODIS.EXPORT.
func table(tb testing.TB, addr string) string {
	tb.Helper()
	return do(tb, addr, "CODIS.EXPORT").Text()
}

// flat formats a reply as one line.
func flat(r resp.Reply) string {
	if r.Kind != resp.KindArray {
		return r.Text() + " "
	}
	var b strings.Builder
	for _, item := range r.Array {
		b.WriteString(flat(item))
	}
	return "[" + b.String() + "]"
}

// waitFor polls until check returns nil, and fails the test with the last error after a timeout.
func waitFor(tb testing.TB, what string, check func() error) {
	tb.Helper()
	end := time.Now().Add(waitTimeout)
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			tb.Fatalf("waited too long for %s: %v", what, err)
		}
		time.Sleep(20 * time.Millisecond) // the conditions live in other processes, which cannot notify the test
	}
}

func get(tb testing.TB, url string) (status int, body string) {
	tb.Helper()
	req, err := http.NewRequestWithContext(within(tb, waitTimeout), http.MethodGet, url, nil)
	if err != nil {
		tb.Fatal(err)
	}
	response, err := http.DefaultClient.Do(req)
	if err != nil {
		tb.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		tb.Fatal(err)
	}
	return response.StatusCode, string(text)
}

func TestTopologySurvivesRestarts(t *testing.T) {
	t.Parallel()
	master, replica, other := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := newCluster(t, 3, []string{master.Addr, replica.Addr}, []string{other.Addr})
	// Restore the short lease: the last node to stop cannot release its lease and waits for it to expire.
	do(t, c.addr(0), "CODIS.CONFIG", "SET", "lease", topology.Settings{}.Duration("lease").String())
	do(t, c.addr(0), "SET", "greeting", "hello")
	for round, order := range [][]int{{0, 1, 2}, {2, 0, 1}} {
		changeSetting(t, c.addr(round), fmt.Sprintf("%dmb", 20+round))
		waitFor(t, "equal tables", func() error { return sameTopology(t, c.addrs()) })
		last := make([]*topology.State, len(c.nodes))
		for _, i := range order {
			store := c.nodes[i].Store()
			c.stop(i)
			last[i] = store.State()
			c.cfgs[i].Join = nil // members restart without --join
		}
		for n, i := range order {
			c.launch(i)
			// Each node restores its last topology before it finds the others. Without a quorum it has no lease, and must not serve
			// data.
			now := c.nodes[i].Store().State()
			if now.Epoch < last[i].Epoch || n == 0 && !reflect.DeepEqual(now, last[i]) {
				t.Errorf("restarted in order %v: node %d has the table %+v, its last one was %+v", order, i+1, now, last[i])
			}
			if n == 0 {
				if _, err := try(t, c.addr(i), "GET", "greeting"); err == nil || !strings.Contains(err.Error(), "CLUSTERDOWN") {
					t.Errorf("alone: got %v", err)
				}
				waitFor(t, "the node to say whom it waits for", func() error {
					if ok, reason := c.nodes[i].Ready(); ok || !containsAll(reason, []string{"2 of the 3 voters", "n" + fmt.Sprint(order[1]+1) + " is unreachable"}) {
						return fmt.Errorf("ready %v: %s", ok, reason)
					}
					return nil
				})
			}
		}
		for _, i := range order {
			c.waitReady(i)
			if got := do(t, c.addr(i), "GET", "greeting").Text(); got != "hello" {
				t.Errorf("restarted in order %v: node %d: got %q", order, i+1, got)
			}
		}
	}
	changeSetting(t, c.addr(0), "30mb")
}

// sameTopology returns an error if any node's topology differs from that of the first. Callers must compare all nodes on each
// attempt, because the leader also changes the topology on its own.
func sameTopology(tb testing.TB, addrs []string) error {
	tb.Helper()
	want := table(tb, addrs[0])
	for _, addr := range addrs[1:] {
		if got := table(tb, addr); got != want {
			return fmt.Errorf("node at %s: got %s, want %s", addr, got, want)
		}
	}
	return nil
}

// changeSetting sets replica-max-lag through a node, retrying while there is no leader.
func changeSetting(tb testing.TB, addr, value string) {
	tb.Helper()
	waitFor(tb, "a leader", func() error {
		_, err := try(tb, addr, "CODIS.CONFIG", "SET", "replica-max-lag", value)
		return err
	})
}

func TestAnyNodeAcceptsAdminCommands(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	for i := range c.nodes {
		value := fmt.Sprintf("%dmb", 30+i)
		do(t, c.addr(i), "CODIS.CONFIG", "SET", "replica-max-lag", value)
		// The change is visible immediately on the node that accepted it, and eventually on the others.
		for j := range c.nodes {
			check := func() error {
				if got := flat(do(t, c.addr(j), "CODIS.CONFIG", "GET", "replica-max-lag")); !strings.Contains(got, value) {
					return fmt.Errorf("node %d: got %s, want %s", j+1, got, value)
				}
				return nil
			}
			if j == i {
				if err := check(); err != nil {
					t.Error(err)
				}
				continue
			}
			waitFor(t, "the setting", check)
		}
	}
	do(t, c.addr(1), "CODIS.CONFIG", "SET", "log-level", "error")
	for _, n := range c.nodes {
		waitFor(t, "the level of "+n.Config.ID, func() error {
			if level := n.Config.Level.Level(); level != slog.LevelError {
				return fmt.Errorf("it is %v", level)
			}
			return nil
		})
	}
}

func TestClusterSurvivesLeaderStop(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t)
	c := newCluster(t, 3, []string{server.Addr})
	leader := -1
	waitFor(t, "a leader", func() error {
		if leader = slices.IndexFunc(c.nodes, func(n *node.Node) bool { return n.Store().IsLeader() }); leader < 0 {
			return errors.New("no node leads")
		}
		return nil
	})
	httpAddr := c.nodes[leader].Config.HTTPAddr
	if status, _ := get(t, "http://"+httpAddr+"/readyz"); status != http.StatusOK {
		t.Errorf("/readyz of a node that serves: got %d", status)
	}
	begin := time.Now()
	gone := c.cfgs[leader].ID
	c.stop(leader)
	for _, addr := range c.addrs() {
		changeSetting(t, addr, "77mb")
		do(t, addr, "SET", "key", "value")
	}
	// The leader hands over when it stops, so this does not include an election timeout.
	t.Logf("stop of the leader and changes through the others took %v", time.Since(begin))
	if _, err := http.Get("http://" + httpAddr + "/readyz"); err == nil {
		t.Error("the stopped node still answers")
	}
	waitFor(t, "a warning about the stopped node", func() error {
		var infos []string
		for _, addr := range c.addrs() { // only the leader reports it
			infos = append(infos, do(t, addr, "CODIS.INFO").Text())
		}
		if all := strings.Join(infos, "\n"); !containsAll(all, []string{"degraded", "node " + gone}) {
			return errors.New(all)
		}
		return nil
	})
}

// TestBadSocketFailsBeforeBootstrap checks that an unusable socket path is detected before the node bootstraps or joins a cluster.
func TestBadSocketFailsBeforeBootstrap(t *testing.T) {
	cfg := newConfig(t)
	cfg.Dir, cfg.Unix = filepath.Join(t.TempDir(), "data"), filepath.Join(t.TempDir(), "none", "socket")
	node, err := node.Start(t.Context(), cfg, testLogger(t, "n1"))
	if err == nil {
		_ = node.Close(t.Context())
	}
	if err == nil || !strings.Contains(err.Error(), "--unix") {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(cfg.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s: %v, want nothing there", cfg.Dir, err)
	}
}

func TestPortZero(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = "127.0.0.1:0", "", ""
	node, err := node.Start(t.Context(), cfg, testLogger(t, "n1"))
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.Background())
	waitFor(t, "the node to be in its table", func() error {
		if got := flat(do(t, node.Config.Addr, "CODIS.NODES")); !strings.Contains(got, "addr "+node.Config.Addr+" ") {
			return fmt.Errorf("node at %s: %s", node.Config.Addr, got)
		}
		return nil
	})
}

func TestSecretAndPassword(t *testing.T) {
	t.Parallel()
	start := func(id, secret string, join ...string) *node.Node {
		t.Helper()
		cfg := newConfig(t)
		cfg.ID, cfg.Secret, cfg.Password, cfg.Join = id, secret, "letmein", join
		node, err := node.Start(t.Context(), cfg, testLogger(t, id))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
			defer cancel()
			if err := node.Close(ctx); err != nil {
				t.Errorf("stop node %s: %v", id, err)
			}
		})
		return node
	}
	first := start("n1", "hush-hush")
	second := start("n2", "hush-hush", first.Config.Addr)
	outsider := start("n3", "wrong", first.Config.Addr)
	waitFor(t, "the second node to join", func() error {
		if st := second.Store().Status(); !st.Joined {
			return fmt.Errorf("it is a %s", st.Role)
		}
		return nil
	})
	if outsider.Store().Status().Joined {
		t.Error("a node with another secret has joined")
	}
	if nodes := first.Store().State().Nodes; len(nodes) != 2 {
		t.Errorf("got %d nodes in the table, want 2", len(nodes))
	}
	var refused *resp.ServerError
	if _, err := try(t, first.Config.Addr, "CODIS.NODES"); !errors.As(err, &refused) || refused.Code != "NOAUTH" {
		t.Errorf("without the password: got %v, want NOAUTH", err)
	}
	ctx := within(t, waitTimeout)
	client, err := resp.Dial(ctx, resp.ClientOptions{Addr: first.Config.Addr, Password: "letmein"})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for _, command := range []string{"CODIS.EXPORT", "CODIS.INFO", "CODIS.HISTORY"} {
		reply, err := client.Do(ctx, command)
		if err != nil || strings.Contains(flat(reply), "letmein") || strings.Contains(flat(reply), "hush-hush") {
			t.Errorf("%s: got %s, %v, want no secrets in it", command, flat(reply), err)
		}
	}
}

func TestReadinessAndMetrics(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	base := "http://" + c.nodes[0].Config.HTTPAddr
	if status, body := get(t, base+"/readyz"); status != http.StatusOK { // otherwise an orchestrator that waits for readiness would never start the second node
		t.Errorf("without slots: got %d %q", status, body)
	}
	form(t, c, []string{resptest.StartRedis(t).Addr})
	c.waitReady(0)
	for path, want := range map[string]string{
		"/healthz": "ok", "/readyz": "ready", "/metrics": "go_goroutines",
	} {
		if status, body := get(t, base+path); status != http.StatusOK || !strings.Contains(body, want) {
			t.Errorf("%s: got %d %.200q, want 200 and %q", path, status, body, want)
		}
	}
	_, metrics := get(t, base+"/metrics")
	for _, want := range []string{"codis_raft_", "codis_"} {
		if !strings.Contains(metrics, "\n"+want) {
			t.Errorf("/metrics has no metric %s...", want)
		}
	}
	if status, _ := get(t, base+"/debug/pprof/"); status != http.StatusNotFound {
		t.Errorf("profiles without --pprof: got %d, want 404", status)
	}
}

func TestNothingIsLeftAfterClose(t *testing.T) {
	resptest.CheckLeaks(t)
	server := resptest.StartRedis(t)
	c := newCluster(t, 1, []string{server.Addr})
	do(t, c.addr(0), "SET", "key", "value")
}

// TestClientSeesItsOwnChanges checks that the command after an admin operation sees its effect, even on a follower.
func TestClientSeesItsOwnChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	for i := range c.nodes {
		client, err := resp.Dial(t.Context(), resp.ClientOptions{Addr: c.addr(i), Timeout: resptest.Patience})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		for try := range 50 {
			events := []string{"KEA", "Kg"}[try%2]
			if _, err := client.Do(t.Context(), "CODIS.CONFIG", "SET", "notify-keyspace-events", events); err != nil {
				t.Fatal(err)
			}
			if r, err := client.Do(t.Context(), "CONFIG", "GET", "notify-keyspace-events"); err != nil || len(r.Array) != 2 || r.Array[1].Text() != events {
				t.Fatalf("node %d, change %d: %q, %v, want %s", i, try, r.Strings(), err, events)
			}
		}
	}
}

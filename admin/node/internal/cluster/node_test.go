// The cluster suite tests membership, restarts, authentication, TLS, the HTTP API and metrics.
package cluster_test

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/node"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestTopologySurvivesRestarts(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master, replica, other := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{master.Addr, replica.Addr}, []string{other.Addr})
	// Restore the short lease: the last node to stop cannot release its lease and waits for it to expire.
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "lease", topology.Settings{}.Duration("lease").String())
	nodetest.Do(t, c.Addr(0), "SET", "greeting", "hello")
	sha := nodetest.Do(t, c.Addr(0), "SCRIPT", "LOAD", "return 7").Text()
	order := []int{2, 0, 1} // the simulator tries other orders
	nodetest.ChangeSetting(t, c.Addr(1), "21mb")
	nodetest.WaitFor(t, "equal topologies", func() error { return nodetest.SameTopology(t, c.Addrs()) })
	last := make([]*topology.State, len(c.Nodes))
	for _, i := range order {
		store := c.Nodes[i].Store()
		c.Stop(i)
		last[i] = store.State()
		c.Configs[i].Join = nil // members restart without --join
	}
	other.Do(t, "SCRIPT", "FLUSH") // like restarted servers
	master.Do(t, "SCRIPT", "FLUSH")
	for n, i := range order {
		c.Launch(i)
		// Each node restores its last topology before it finds the others. Without a quorum it has no lease, and must not serve
		// data.
		now := c.Nodes[i].Store().State()
		if now.Epoch < last[i].Epoch || n == 0 && !reflect.DeepEqual(now, last[i]) {
			t.Errorf("restarted in order %v: node %d has the table %+v, its last one was %+v", order, i+1, now, last[i])
		}
		if n == 0 {
			nodetest.WantError(t, c.Addr(i), "CLUSTERDOWN", "GET", "greeting")
			nodetest.WaitFor(t, "the node to name the unreachable voters", func() error {
				if ok, reason := c.Nodes[i].Ready(); ok || !nodetest.ContainsAll(reason, []string{"2 of the 3 voters", "n" + fmt.Sprint(order[1]+1) + " is unreachable"}) {
					return fmt.Errorf("ready %v: %s", ok, reason)
				}
				return nil
			})
		}
	}
	for _, i := range order {
		c.WaitReady(i)
		nodetest.WantGet(t, c.Addr(i), "greeting", "hello")
		nodetest.Do(t, c.Addr(i), "EVALSHA", sha, "1", "greeting")
	}
	nodetest.ChangeSetting(t, c.Addr(0), "30mb")
}

func TestAnyNodeAcceptsAdminCommands(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 3)
	for i := range c.Nodes {
		value := fmt.Sprintf("%dmb", 30+i)
		nodetest.Do(t, c.Addr(i), "CODIS.CONFIG", "SET", "replica-max-lag", value)
		// The change is visible immediately on the node that accepted it, and eventually on the others.
		for j := range c.Nodes {
			check := func() error {
				if got := nodetest.Flat(nodetest.Do(t, c.Addr(j), "CODIS.CONFIG", "GET", "replica-max-lag")); !strings.Contains(got, value) {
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
			nodetest.WaitFor(t, "the setting", check)
		}
	}
	id := fmt.Sprint(nodetest.MustDo(t, nodetest.DialNode(t, c.Addr(2)), "CLIENT", "ID").Int)
	nodetest.WaitFor(t, "the kill of another node's client", func() error {
		return nodetest.Lacks(nodetest.Flat(nodetest.Do(t, c.Addr(0), "CLIENT", "KILL", "ID", id)), "1")
	})
	nodetest.Do(t, c.Addr(1), "CODIS.CONFIG", "SET", "log-level", "error")
	for _, n := range c.Nodes {
		nodetest.WaitFor(t, "the level of "+n.Config.ID, func() error {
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
	c := nodetest.NewCluster(t, 3, []string{server.Addr})
	leader := -1
	nodetest.WaitFor(t, "a leader", func() error {
		if leader = slices.IndexFunc(c.Nodes, func(n *node.Node) bool { return n.Store().IsLeader() }); leader < 0 {
			return errors.New("no node leads")
		}
		return nil
	})
	httpAddr := c.Nodes[leader].Config.HTTPAddr
	if status, _ := nodetest.Get(t, "http://"+httpAddr+"/readyz"); status != http.StatusOK {
		t.Errorf("/readyz of a node that serves: got %d", status)
	}
	begin := time.Now()
	gone := c.Configs[leader].ID
	c.Stop(leader)
	for _, addr := range c.Addrs() {
		nodetest.ChangeSetting(t, addr, "77mb")
		nodetest.Do(t, addr, "SET", "key", "value")
	}
	// The leader hands over when it stops, so this does not include an election timeout.
	t.Logf("stop of the leader and changes through the others took %v", time.Since(begin))
	if _, err := http.Get("http://" + httpAddr + "/readyz"); err == nil {
		t.Error("the stopped node still responds")
	}
	nodetest.WaitFor(t, "a warning about the stopped node", func() error {
		var infos []string
		for _, addr := range c.Addrs() { // only the leader reports it
			infos = append(infos, nodetest.Do(t, addr, "CODIS.INFO").Text())
		}
		return nodetest.Lacks(strings.Join(infos, "\n"), "degraded", "node "+gone)
	})
}

// TestBadSocketFailsBeforeBootstrap checks that an unusable socket path is detected before the node bootstraps or joins a cluster.
func TestBadSocketFailsBeforeBootstrap(t *testing.T) {
	cfg := nodetest.NewConfig(t)
	cfg.Dir, cfg.Unix = filepath.Join(t.TempDir(), "data"), filepath.Join(t.TempDir(), "none", "socket")
	_, err := nodetest.StartNode(t, cfg)
	if err == nil || !strings.Contains(err.Error(), "--unix") {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(cfg.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s: %v, want nothing there", cfg.Dir, err)
	}
}

// TestStartWhileAChildHoldsThePorts covers the time between fork and exec in a parallel test; see resptest.Network.
func TestStartWhileAChildHoldsThePorts(t *testing.T) {
	t.Parallel()
	cfg := nodetest.NewConfig(t)
	for i, addr := range []string{cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr} {
		held := resptest.Listen(t, "tcp", addr)
		time.AfterFunc(time.Duration(i+1)*100*time.Millisecond, func() { held.Close() })
	}
	c := nodetest.NewClusterOf(t, cfg)
	nodetest.WaitText(t, c.Addr(0), "CODIS.NODES", "addr "+cfg.Addr+" ")
}

func TestPortZero(t *testing.T) {
	t.Parallel()
	cfg := nodetest.NewConfig(t)
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = "127.0.0.1:0", "", ""
	node, err := nodetest.StartNode(t, cfg)
	nodetest.Must(t, err)
	nodetest.WaitText(t, node.Config.Addr, "CODIS.NODES", "addr "+node.Config.Addr+" ")
}

func TestSecretAndPassword(t *testing.T) {
	t.Parallel()
	start := func(id, secret string, join ...string) *node.Node {
		t.Helper()
		cfg := nodetest.NewConfig(t)
		cfg.ID, cfg.Secret, cfg.Password, cfg.Join = id, secret, "letmein", join
		node, err := nodetest.StartNode(t, cfg)
		nodetest.Must(t, err)
		return node
	}
	first := start("n1", "hush-hush")
	second := start("n2", "hush-hush", first.Config.Addr)
	outsider := start("n3", "wrong", first.Config.Addr)
	nodetest.WaitFor(t, "the second node to join", func() error {
		if st := second.Store().Status(); !st.Joined {
			return fmt.Errorf("it is a %s", st.Role)
		}
		return nil
	})
	if outsider.Store().Status().Joined {
		t.Error("a node with another secret has joined")
	}
	if nodes := first.Store().State().Nodes; len(nodes) != 2 {
		t.Errorf("got %d nodes in the topology, want 2", len(nodes))
	}
	var refused *resp.ServerError
	if _, err := nodetest.Try(t, first.Config.Addr, "CODIS.NODES"); !errors.As(err, &refused) || refused.Code != "NOAUTH" {
		t.Errorf("without the password: got %v, want NOAUTH", err)
	}
	ctx := nodetest.Within(t, nodetest.Timeout)
	client := nodetest.Connect(t, resp.ClientOptions{Addr: first.Config.Addr, Password: "letmein"})
	for _, command := range []string{"CODIS.EXPORT", "CODIS.INFO", "CODIS.HISTORY"} {
		reply, err := client.Do(ctx, command)
		if err != nil || strings.Contains(nodetest.Flat(reply), "letmein") || strings.Contains(nodetest.Flat(reply), "hush-hush") {
			t.Errorf("%s: got %s, %v, want no secrets in it", command, nodetest.Flat(reply), err)
		}
	}
}

func TestReadinessAndMetrics(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 1)
	base := "http://" + c.Nodes[0].Config.HTTPAddr
	if status, body := nodetest.Get(t, base+"/readyz"); status != http.StatusOK { // otherwise an orchestrator that waits for readiness would never start the second node
		t.Errorf("without slots: got %d %q", status, body)
	}
	nodetest.Form(t, c.Addrs(), []string{resptest.StartRedis(t).Addr})
	c.WaitReady(0)
	for path, want := range map[string]string{
		"/healthz": "ok", "/readyz": "ready", "/metrics": "go_goroutines",
	} {
		if status, body := nodetest.Get(t, base+path); status != http.StatusOK || !strings.Contains(body, want) {
			t.Errorf("%s: got %d %.200q, want 200 and %q", path, status, body, want)
		}
	}
	_, metrics := nodetest.Get(t, base+"/metrics")
	for _, want := range []string{"codis_raft_", "codis_"} {
		if !strings.Contains(metrics, "\n"+want) {
			t.Errorf("/metrics has no metric %s...", want)
		}
	}
	if status, _ := nodetest.Get(t, base+"/debug/pprof/"); status != http.StatusNotFound {
		t.Errorf("profiles without --pprof: got %d, want 404", status)
	}
}

func TestNothingIsLeftAfterClose(t *testing.T) {
	resptest.CheckLeaks(t)
	server := resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{server.Addr})
	nodetest.Do(t, c.Addr(0), "SET", "key", "value")
}

// TestClientSeesItsOwnChanges checks that the command after an admin operation sees its effect, even on a follower.
func TestClientSeesItsOwnChanges(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 2)
	for i := range c.Nodes {
		client := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(i), Timeout: resptest.Patience})
		for try := range 50 {
			events := []string{"KEA", "Kg"}[try%2]
			resptest.Do(t, client, "CODIS.CONFIG", "SET", "notify-keyspace-events", events)
			if r, err := client.Do(t.Context(), "CONFIG", "GET", "notify-keyspace-events"); err != nil || len(r.Array) != 2 || r.Array[1].Text() != events {
				t.Fatalf("node %d, change %d: %q, %v, want %s", i, try, r.Strings(), err, events)
			}
		}
	}
}

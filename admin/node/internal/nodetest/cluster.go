package nodetest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"codis/admin/config"
	"codis/admin/node"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// Cluster is a set of nodes that run in the test's process, with the production wiring.
type Cluster struct {
	TB      testing.TB
	Configs []config.Config
	Nodes   []*node.Node // nil while stopped
}

// NewCluster starts a cluster and distributes all slots among the groups. Each group is a list of server addresses, with the master
// first.
func NewCluster(tb testing.TB, nodes int, groups ...[]string) *Cluster {
	tb.Helper()
	c := &Cluster{TB: tb, Configs: make([]config.Config, nodes), Nodes: make([]*node.Node, nodes)}
	tb.Cleanup(c.stopAll)
	for i := range nodes {
		c.Configs[i] = NewConfig(tb)
		c.Configs[i].ID = fmt.Sprintf("n%d", i+1)
		if i > 0 {
			c.Configs[i].Join = []string{c.Nodes[0].Config.Addr}
		}
		c.Start(i)
	}
	// New nodes become voters once they have caught up. Tests rely on the full majority.
	WaitFor(tb, "all nodes to be voters", func() error {
		if voters := c.Nodes[0].Store().State().Voters(); voters < nodes {
			return fmt.Errorf("%d voters", voters)
		}
		return nil
	})
	if nodes > 1 {
		RelaxTimeouts(tb, c.Addr(0))
	}
	if len(groups) > 0 {
		Form(tb, c.Addrs(), groups...)
	}
	return c
}

// NewConfig returns the default configuration, with a temporary directory and free ports.
func NewConfig(tb testing.TB) config.Config {
	cfg := config.DefaultConfig()
	cfg.Dir = filepath.Join(tb.TempDir(), "node")
	cfg.Addr, cfg.PeerAddr, cfg.HTTPAddr = FreeAddr(tb), FreeAddr(tb), FreeAddr(tb)
	return cfg
}

// Start starts a node and waits until it is ready, which requires a quorum.
func (c *Cluster) Start(i int) {
	c.TB.Helper()
	c.Launch(i)
	c.WaitReady(i)
}

// Launch starts a node without waiting. A restarted node keeps its ports.
func (c *Cluster) Launch(i int) {
	c.TB.Helper()
	started, err := start(c.TB, c.Configs[i])
	if err != nil {
		c.TB.Fatalf("start node %d: %v", i+1, err)
	}
	c.Nodes[i], c.Configs[i] = started, started.Config
}

// start starts a node in the test's process. Even a new node needs resptest.Network, because it closes and reopens its peer port.
func start(tb testing.TB, cfg config.Config) (*node.Node, error) {
	return node.Start(resp.WithNetwork(tb.Context(), new(resptest.Network)), cfg, Logger(tb, cfg.ID))
}

// WaitReady waits until node i is ready for clients.
func (c *Cluster) WaitReady(i int) {
	c.TB.Helper()
	WaitFor(c.TB, "node to be ready", func() error {
		if ok, reason := c.Nodes[i].Ready(); !ok {
			return errors.New(reason)
		}
		return nil
	})
}

// Stop stops node i, if it is running.
func (c *Cluster) Stop(i int) {
	c.TB.Helper()
	if c.Nodes[i] == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := c.Nodes[i].Close(ctx); err != nil {
		c.TB.Errorf("stop node %d: %v", i+1, err)
	}
	c.Nodes[i] = nil
}

// Addr returns the client address of node i.
func (c *Cluster) Addr(i int) string { return c.Nodes[i].Config.Addr }

// Addrs returns the client addresses of the running nodes.
func (c *Cluster) Addrs() []string {
	var list []string
	for _, n := range c.Nodes {
		if n != nil {
			list = append(list, n.Config.Addr)
		}
	}
	return list
}

// Logger returns a logger that writes warnings to the test's output.
func Logger(tb testing.TB, id string) *slog.Logger {
	return slog.New(slog.NewTextHandler(tb.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})).With("node", id)
}

var described = regexp.MustCompile(`fqName: "([^"]+)"`)

// Join starts a node that joins through the cluster's newest node, or bootstraps an empty Cluster, and waits until it is ready.
func (c *Cluster) Join(cfg config.Config) error {
	c.TB.Helper()
	i := len(c.Nodes)
	if i > 0 {
		cfg.Join = []string{c.Addr(i - 1)}
	}
	n, err := start(c.TB, cfg)
	if err != nil {
		return err
	}
	c.Configs, c.Nodes = append(c.Configs, n.Config), append(c.Nodes, n)
	c.TB.Cleanup(func() { c.Stop(i) })
	c.WaitReady(i)
	return nil
}

// NewClusterOf starts a cluster of one node with the given configuration, and no groups.
func NewClusterOf(tb testing.TB, cfg config.Config) *Cluster {
	tb.Helper()
	c := &Cluster{TB: tb}
	Must(tb, c.Join(cfg))
	return c
}

// StartNode starts a node in the test's process without waiting for it, and stops it when the test ends.
func StartNode(tb testing.TB, cfg config.Config) (*node.Node, error) {
	n, err := start(tb, cfg)
	if err == nil {
		tb.Cleanup((&Cluster{TB: tb, Nodes: []*node.Node{n}}).stopAll)
	}
	return n, err
}

func (c *Cluster) stopAll() {
	for i := range c.Nodes {
		c.Stop(i)
	}
}

// HTTP returns the HTTP address of node i.
func (c *Cluster) HTTP(i int) string { return c.Configs[i].HTTPAddr }

// Protect gives running nodes the admin password "boss". Clients without a password keep their access to the data.
func (c *Cluster) Protect() {
	for i, n := range c.Nodes {
		c.Configs[i].AdminPassword = "boss"
		n.SetPasswords(c.Configs[i])
	}
}

// As sends one command as a user, and returns the reply or the error as text.
func (c *Cluster) As(node int, user, password string, args ...string) string {
	client, err := resp.Dial(c.TB.Context(), resp.ClientOptions{Addr: c.Addr(node), User: user, Password: password})
	if err != nil {
		return err.Error()
	}
	defer client.Close()
	reply, err := client.Do(c.TB.Context(), args...)
	if err != nil {
		return err.Error()
	}
	return Flat(reply)
}

// API sends a request with a bearer token, which may be empty.
func (c *Cluster) API(node int, token, method, path string, body any) (status int, text string) {
	c.TB.Helper()
	content, _ := json.Marshal(body)
	r, err := http.NewRequestWithContext(c.TB.Context(), method, "http://"+c.Configs[node].HTTPAddr+"/api/v1"+path, bytes.NewReader(content))
	Must(c.TB, err)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(r)
	Must(c.TB, err)
	defer response.Body.Close()
	content, _ = io.ReadAll(response.Body)
	return response.StatusCode, string(content)
}

// Token logs in over HTTP and returns a bearer token.
func (c *Cluster) Token(node int, user, password string) (status int, token string) {
	c.TB.Helper()
	status, text := c.API(node, "", "POST", "/session", map[string]any{"user": user, "password": password, "bearer": true})
	var session struct{ Token string }
	_ = json.Unmarshal([]byte(text), &session) // a failed login has no token
	return status, session.Token
}

// Events returns the lines of a session's event stream.
func (c *Cluster) Events(node int, token string) *bufio.Scanner {
	c.TB.Helper()
	r, err := http.NewRequestWithContext(c.TB.Context(), "GET", "http://"+c.Configs[node].HTTPAddr+"/api/v1/events", nil)
	Must(c.TB, err)
	r.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(r)
	Must(c.TB, err)
	c.TB.Cleanup(func() { response.Body.Close() })
	if response.StatusCode != http.StatusOK {
		c.TB.Fatal(response.Status)
	}
	return bufio.NewScanner(response.Body)
}

// WaitGroup waits until group 1 meets a condition in a node's topology.
func WaitGroup(tb testing.TB, c *Cluster, node int, what string, want func(topology.Group) bool) topology.Group {
	tb.Helper()
	var g topology.Group
	WaitFor(tb, what, func() error {
		if g = c.Nodes[node].Store().State().Groups[1]; !want(g) {
			return fmt.Errorf("group %+v, promotion %+v, alarms %v", g, g.Promotion, c.Nodes[node].Promoter().Alarms())
		}
		return nil
	})
	return g
}

// KeyOf returns a key that belongs to the given group.
func KeyOf(tb testing.TB, c *Cluster, group int64) string {
	tb.Helper()
	for i := range 10_000 {
		key := fmt.Sprint("key", i)
		if Do(tb, c.Addr(0), "CODIS.SLOT", key).Array[0].Array[1].Int == group {
			return key
		}
	}
	tb.Fatalf("no key is in group %d", group)
	return ""
}

// Families returns the metrics that a node exports, by name.
func Families(t *testing.T, n *node.Node) map[string]*dto.MetricFamily {
	t.Helper()
	list, err := n.Metrics().Gather()
	Must(t, err)
	found := map[string]*dto.MetricFamily{}
	for _, family := range list {
		found[family.GetName()] = family
	}
	if status, _ := Get(t, "http://"+n.Config.HTTPAddr+"/metrics"); status != http.StatusOK {
		t.Errorf("/metrics answered %d", status)
	}
	return found
}

// CodisFamilies returns the metrics whose names start with codis_.
func CodisFamilies(all map[string]*dto.MetricFamily) (list []*dto.MetricFamily) {
	for name, family := range all {
		if strings.HasPrefix(name, "codis_") {
			list = append(list, family)
		}
	}
	return list
}

// RunJob migrates slots and waits until the job is done.
func RunJob(tb testing.TB, c *Cluster, m topology.SlotMove) {
	tb.Helper()
	outcome, err := c.Nodes[0].Store().Propose(Within(tb, Timeout), topology.Command{
		Who: "test", Body: topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{m}},
	})
	if err == nil {
		err = outcome.Err()
	}
	Must(tb, err)
	start := time.Now()
	WaitFor(tb, "the job", func() error {
		job := c.Nodes[0].Store().State().Jobs[outcome.Epoch]
		if job.State != topology.JobDone {
			return fmt.Errorf("it is %s: %s, %+v", job.State, job.Reason, job.Progress)
		}
		return nil
	})
	tb.Logf("%s took %s", m, time.Since(start))
}

// AddMetrics adds the metrics that a node exports or describes.
func AddMetrics(t *testing.T, registry *prometheus.Registry, add func(string, ...any)) {
	t.Helper()
	all := make(chan *prometheus.Desc)
	go func() {
		defer close(all)
		registry.Describe(all)
	}()
	for d := range all {
		add("metric %s", described.FindStringSubmatch(d.String())[1])
	}
	shown, err := registry.Gather()
	Must(t, err)
	for _, family := range shown {
		add("metric %s", family.GetName())
	}
}

// NewClusterWithAllMetrics starts a node that exports every metric: it has a certificate and a replica, and has seen traffic, an
// error and a migration.
func NewClusterWithAllMetrics(t *testing.T) *Cluster {
	t.Helper()
	cfg := NewConfig(t)
	cfg.TLS.Files = securetest.NewAuthority(t).Issue(t, nil)
	c := NewClusterOf(t, cfg)
	Form(t, c.Addrs(), []string{resptest.StartRedis(t).Addr, resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	for i := range 100 {
		Do(t, c.Addr(0), "SET", fmt.Sprint("k", i), "v")
	}
	WantError(t, c.Addr(0), "not an integer", "INCR", "k1")
	RunJob(t, c, topology.SlotMove{Start: 0, End: 99, From: 1, To: 2})
	standby := NewConfig(t)
	standby.ID, standby.Site = "standby", "west"
	Must(t, c.Join(standby))
	Do(t, c.Addr(0), "CODIS.SITE", "STANDBY", "west")
	return c
}

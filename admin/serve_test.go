package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp/resptest"
)

func TestForwardWaitsForLocalApply(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	n2 := c.nodes["n2"]
	if r := send(t, n2, "CODIS.CONFIG SET timeout 5m"); r.Text() != "OK" {
		t.Fatalf("got %q", r.Text())
	}
	if n2.Forwards != 1 {
		t.Errorf("forwarded %d times, want once", n2.Forwards)
	}
	if want := c.Table.Epoch; n2.Waited != want {
		t.Errorf("waited for epoch %d, want %d", n2.Waited, want)
	}
	last := c.Table.History[len(c.Table.History)-1]
	if last.Who != "10.0.0.9:5000 via n2" {
		t.Errorf("the history names %q", last.Who)
	}
}

func TestInvalidCommandsAreNotForwarded(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	for _, command := range []string{"CODIS.ASSIGN 9 3 1", "CODIS.GROUP ADD x", "CODIS.NOPE", "CODIS.CONFIG SET timeout"} {
		if r := send(t, c.nodes["n2"], command); r.Err() == nil {
			t.Errorf("%s: no error", command)
		}
	}
	if n := c.nodes["n2"].Forwards; n != 0 {
		t.Errorf("%d commands were forwarded", n)
	}
}

// TestRemovedNodeChangesNothing checks that a removed node that is still serving rejects changes with NOLEADER rather than UNKNOWN.
func TestRemovedNodeChangesNothing(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	c.nodes["n2"].ForwardErr = raftstore.ErrRemoved
	got := send(t, c.nodes["n2"], "CODIS.CONFIG SET timeout 5m").Text()
	if want := "NOLEADER this node was removed from the cluster, so it cannot accept changes: use another node"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestForwardedCommandIsNeverForwardedAgain(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	raw := c.nodes["n2"].ops.ServeForwarded(t.Context(), "x via n3", split("CODIS.CONFIG SET timeout 5m"))
	_, reply, err := unwrap(raw)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.HasPrefix(reply, []byte("-NOLEADER node n2 is no longer the leader")) {
		t.Errorf("got %q", reply)
	}
	if n := c.nodes["n2"].Forwards; n != 0 {
		t.Errorf("forwarded %d times", n)
	}
}

func TestUnwrapRejectsMalformedReplies(t *testing.T) {
	for _, raw := range []string{"", "+OK\r\n", "*2\r\n:1\r\n", "*1\r\n:1\r\n", "*2\r\n$1\r\n1\r\n$1\r\nx\r\n", "*2\r\n:1\r\n$1\r\nx\r\n+OK\r\n"} {
		if _, _, err := unwrap([]byte(raw)); err == nil {
			t.Errorf("%q: no error", raw)
		}
	}
}

func TestStoreErrorsGetCodes(t *testing.T) {
	tests := []struct {
		name string
		err  error
		want string
	}{
		{"deadline", fmt.Errorf("propose: %w", context.DeadlineExceeded), "-UNKNOWN propose: context deadline exceeded: the change may still be applied"},
		{"anything else", errors.New("disk full"), "-ERR disk full"},
		{"line breaks", errors.New("a\r\n+OK"), "-ERR a  +OK"},
		{"refusal", fmt.Errorf("apply: %w", &topology.Error{Code: topology.CodeStale, Message: "too late"}), "-STALE apply: too late"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := newCluster(t, admintest.NewServers())
			c.nodes["n1"].ProposeErr = tt.err
			got := string(c.nodes["n1"].ops.ServeRESP(t.Context(), "x", split("CODIS.CONFIG SET timeout 5m")))
			if !strings.HasPrefix(got, tt.want) {
				t.Errorf("got %q, want %q...", got, tt.want)
			}
		})
	}
}

func TestNoSecretInLogs(t *testing.T) {
	servers := admintest.NewServers()
	c := newCluster(t, servers)
	var text bytes.Buffer
	ops := c.nodes["n1"].ops
	ops.log = slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelDebug}))
	for _, command := range []string{
		"CODIS.GROUP ADD 1 127.0.0.1:7000 AUTH HUNTER", "CODIS.GROUP ADD 1 127.0.0.1:7000", "CODIS.GROUP AUTH 1 HUNTER",
		"CODIS.CONFIG SET backend-password HUNTER", "CODIS.CONFIG SET backend-pasword HUNTER",
	} {
		if raw := ops.ServeRESP(t.Context(), "x", split(command)); bytes.Contains(raw, []byte("HUNTER")) {
			t.Errorf("%s: the reply leaks the password: %q", command, raw)
		}
	}
	if !strings.Contains(text.String(), "CONFIG SET") || strings.Contains(text.String(), "HUNTER") {
		t.Errorf("the log:\n%s", text.String())
	}
}

func TestNewCaller(t *testing.T) {
	tests := []struct{ name, in, want string }{
		{"plain", "10.0.0.9:1 alice via n1", "10.0.0.9:1 alice via n1"},
		{"control characters", "a\r\nb\x00c\x1b[1m", "abc[1m"},
		{"not UTF-8", "a\xffb", "a\uFFFDb"},
		{"long", strings.Repeat("x", 500), strings.Repeat("x", maxCaller)},
		{"cut inside of a rune", strings.Repeat("x", maxCaller-1) + "é", strings.Repeat("x", maxCaller-1)},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := newCaller(tt.in); got.Name != tt.want {
				t.Errorf("got %q, want %q", got.Name, tt.want)
			}
		})
	}
}

func TestKeysOfUnassignedSlotsAreNoted(t *testing.T) {
	servers := admintest.NewServers()
	servers.List["127.0.0.1:7000"].Keys = []string{"foo", "bar"}
	c := newCluster(t, servers)
	r := send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
	if len(r.Array) != 2 || !strings.Contains(r.Array[1].Text(), "about 2 keys in unassigned slots") {
		t.Errorf("got %q", r.Strings())
	}
}

func TestServerErrorCannotInjectInfoLines(t *testing.T) {
	servers := admintest.NewServers()
	c := newCluster(t, servers)
	send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
	servers.List["127.0.0.1:7000"].Health = probe.Health{State: probe.StateDenied, Err: errors.New("no\r\ncodis_health:ok")}
	text := send(t, c.nodes["n1"], "CODIS.INFO").Text()
	if !strings.Contains(text, "(no codis_health:ok)") || strings.Count(text, "\ncodis_health:") != 1 {
		t.Errorf("got %q", text)
	}
}

// TestParallel runs operations concurrently, for the race detector.
func TestParallel(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() {
			node := c.nodes[fmt.Sprintf("n%d", 1+i%3)]
			node.ops.ServeRESP(t.Context(), "x", split(fmt.Sprintf("CODIS.GROUP ADD %d 127.0.0.1:%d", i+1, 7000+i)))
			node.ops.ServeRESP(t.Context(), "x", split("CODIS.ASSIGN AUTO"))
			for _, command := range []string{"CODIS.INFO", "CODIS.SLOTS", "CODIS.GROUPS", "CODIS.NODES", "CODIS.EXPORT"} {
				node.ops.ServeRESP(t.Context(), "x", split(command))
			}
		})
	}
	wg.Wait()
	if got := len(c.Table.Groups); got != 6 {
		t.Errorf("%d groups, want 6", got)
	}
	if got := c.Table.Unassigned(); got != 0 {
		t.Errorf("%d slots are unassigned", got)
	}
}

// FuzzServeRESP checks that any arguments produce exactly one reply. The fake cluster checks the state's invariants after each
// change.
func FuzzServeRESP(f *testing.F) {
	for _, row := range Operations() {
		f.Add([]byte(row.Words() + " 1 127.0.0.1:7000 127.0.0.1:7001"))
	}
	for _, line := range []string{"", "CODIS.ASSIGN 0 1023 1", "CODIS.GROUP ADD 1 a:1 AUTH u p", "CODIS.GROUP ADD 1 127.0.0.1:7000 FORCE AUTH",
		"CODIS.CONFIG SET maxclients -1", "CODIS.HISTORY 99999999999", "CODIS.SLOTS 0 1023 FORCE", "CODIS.CONFIG GET [a-", "CODIS.ASSIGN AUTO",
		"CODIS.MIGRATE 0 9 2 CONSENT KEYS 5 BYTES 9 DRYRUN", "CODIS.REBALANCE BY keys WEIGHT 1 0 2 9", "CODIS.JOB 9 WAIT 99999", "CODIS.FSCK REPAIR ORPHANS", "codis.\u017flots"} {
		f.Add([]byte(line))
	}
	c := newCluster(f, admintest.NewServers())
	f.Fuzz(func(t *testing.T, line []byte) {
		args := bytes.Split(line, []byte(" "))
		if len(line) == 0 {
			args = nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond) // CODIS.JOB WAIT would block
		defer cancel()
		for _, node := range []string{"n1", "n2"} {
			raw := c.nodes[node].ops.ServeRESP(ctx, "x", args)
			resptest.Parse(t, raw) // must be exactly one reply
		}
	})
}

// TestLogDescribesChanges checks that the log describes a change with the text of its history entry.
func TestLogDescribesChanges(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	var log strings.Builder
	c.nodes["n1"].ops.log = slog.New(slog.NewTextHandler(&log, nil))
	send(t, c.nodes["n1"], "CODIS.CONFIG SET timeout 7m")
	send(t, c.nodes["n1"], "CODIS.CONFIG SET backend-password hush")
	send(t, c.nodes["n1"], "CODIS.NODE TRANSFER n2")
	for _, want := range []string{`what="setting timeout is \"7m\""`, `what="setting backend-password changed"`, `msg="command completed" command="CODIS.NODE TRANSFER"`} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("no %s in\n%s", want, &log)
		}
	}
	if strings.Contains(log.String(), "hush") {
		t.Errorf("a secret in\n%s", &log)
	}
}

// TestRoles checks authorization for every combination of operation and role.
func TestRoles(t *testing.T) {
	t.Parallel()
	c := newAssignedCluster(t)
	for _, op := range Operations() {
		args := []string{op.Name, "1", "1"}
		if op.Sub != "" {
			args[max(op.SubAt, 1)] = op.Sub
		}
		for role := acl.RoleNone; role <= acl.RoleAdmin; role++ {
			raw := c.nodes["n1"].ops.ServeAs(t.Context(), acl.Caller{Name: "x", Role: role}, split(strings.Join(args, " ")))
			if refused := bytes.HasPrefix(raw, []byte("-NOPERM ")); refused != (role < op.Role()) {
				t.Errorf("%s as %s: %q", strings.Join(args, " "), role, raw)
			}
		}
	}
	if raw := c.nodes["n1"].ops.ServeAs(t.Context(), acl.Caller{Name: "x", Role: acl.RoleRead}, split("CODIS.JSON CODIS.ASSIGN AUTO")); !bytes.HasPrefix(raw, []byte("-NOPERM ")) {
		t.Errorf("as JSON: %q", raw)
	}
}

func TestConfigValidate(t *testing.T) {
	n1 := newCluster(t, admintest.NewServers()).nodes["n1"]
	for want, change := range map[string]func(*Config){
		"Store":      func(c *Config) { c.Store = nil },
		"Promoter":   func(c *Config) { c.Promoter = nil },
		"Logger":     func(c *Config) { c.Logger = nil },
		"timeouts":   func(c *Config) { c.AttachTimeout = 0 },
		"CountLimit": func(c *Config) { c.CountLimit = 0 },
	} {
		cfg := n1.ops.cfg
		change(&cfg)
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}

// TestOverviewIncludesLeaderData checks that a follower shows the leader's warnings and cluster-wide metrics, and falls back to its
// own if the leader is unreachable.
func TestOverviewIncludesLeaderData(t *testing.T) {
	servers := admintest.NewServers()
	c := newCluster(t, servers)
	for _, command := range []string{"CODIS.GROUP ADD 1 127.0.0.1:7000", "CODIS.ASSIGN AUTO"} {
		if r := send(t, c.nodes["n1"], command); r.Err() != nil {
			t.Fatal(r.Err())
		}
	}
	n1, n2 := c.nodes["n1"].ops, c.nodes["n2"].ops
	rate := 7.0
	n1.cfg.PeerSecret = false // raises a warning only on n1
	n1.cfg.Reports = func() map[string]Figures { return map[string]Figures{"n2": {OpsPerSecond: &rate}} }
	n1.cfg.Figures = func() Figures { return Figures{OpsPerSecond: &rate} }
	n2.cfg.Figures = n1.cfg.Figures
	has := func(text string, want ...string) {
		t.Helper()
		for _, w := range want {
			if !strings.Contains(text, w) {
				t.Errorf("no %s in %s", w, text)
			}
		}
	}
	text := send(t, c.nodes["n2"], "CODIS.JSON CODIS.INFO").Text()
	has(text, `"node_id":"n2"`, `"code":"no-secret"`, `"totals":{"nodes":2,"ops_per_second":14`)
	if n := strings.Count(text, `"code":"no-replica"`); n != 1 {
		t.Errorf("the shared warning appears %d times", n)
	}
	has(send(t, c.nodes["n2"], "CODIS.INFO").Text(), "node_id:n2", "notice no-secret")
	if text := send(t, c.nodes["n2"], "CODIS.INFO local").Text(); strings.Contains(text, "no-secret") {
		t.Errorf("LOCAL queried the leader: %s", text)
	}
	if r := send(t, c.nodes["n2"], "CODIS.INFO all"); r.Err() == nil || !strings.Contains(r.Text(), "LOCAL") {
		t.Errorf("got %s", r.Text())
	}
	c.Leader = ""
	text = send(t, c.nodes["n2"], "CODIS.JSON CODIS.INFO").Text()
	has(text, `"health":"degraded"`, `"code":"no-leader"`, `"totals":{"nodes":1,"ops_per_second":7`)
	if strings.Contains(text, "no-secret") {
		t.Errorf("unexpected warning from the leader: %s", text)
	}
}

func TestSumOfGroupMetrics(t *testing.T) {
	for _, tt := range []struct {
		name   string
		groups []Group
		want   int64 // -1 means unknown
	}{
		{"none", nil, 0},
		{"all", []Group{{Keys: known(3)}, {Keys: known(4)}}, 7},
		{"one not known", []Group{{}, {Keys: known(4)}}, -1},
	} {
		got := int64(-1)
		if keys := sumOf(tt.groups, func(g Group) *int64 { return g.Keys }); keys != nil {
			got = *keys
		}
		if got != tt.want {
			t.Errorf("%s: got %d, want %d", tt.name, got, tt.want)
		}
	}
}

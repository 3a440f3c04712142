package cluster_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/node"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestJoinToken checks that a node can join with a token instead of the secret, and restart with neither. A token works once, until
// it expires, under any leader, and each rejection gives a reason.
func TestJoinToken(t *testing.T) {
	t.Parallel()
	start := func(id string, set func(*config.Config)) (*node.Node, error) {
		cfg := nodetest.NewConfig(t)
		cfg.ID = id
		set(&cfg)
		return nodetest.StartNode(t, cfg)
	}
	first, err := start("n1", func(c *config.Config) { c.Secret = "hush" })
	nodetest.Must(t, err)
	with := func(token string) func(*config.Config) {
		return func(c *config.Config) { c.Token, c.Join = token, []string{first.Config.Addr} }
	}
	mustJoin := func(id string, set func(*config.Config)) *node.Node {
		t.Helper()
		n, err := start(id, set)
		nodetest.Must(t, err)
		nodetest.WaitFor(t, id+" to be a voter at its current address", func() error {
			known := first.Store().State().Nodes[id]
			if status := n.Store().Status(); !status.Joined || !known.Voter || known.Addr != n.Config.Addr {
				return fmt.Errorf("it is a %s, known at %s", status.Role, known.Addr)
			}
			return nil
		})
		return n
	}
	newToken := func(valid string) string {
		return nodetest.Do(t, first.Config.Addr, "CODIS.NODE", "TOKEN", "VALID", valid).Array[1].Text()
	}

	nodetest.Retry(t, first.Config.Addr, "CODIS.NODE", "TOKEN")
	short, used := newToken("1s"), newToken("1h")
	var made admin.Token
	nodetest.Must(t, json.Unmarshal(nodetest.NewAPIClient(t, first).Expect(200, "POST /tokens", `{"valid":"1h"}`), &made))
	kept := made.Token
	over := time.Now().Add(time.Second)
	second := mustJoin("n2", with(used))
	secret, err := os.Stat(second.Config.OwnSecret())
	if err != nil || secret.Mode() != 0o600 {
		t.Fatalf("the secret of the second node: %v, %v", secret, err)
	}
	nodetest.Must(t, second.Close(nodetest.Within(t, nodetest.Timeout)))
	second = mustJoin("n2", func(c *config.Config) { c.Dir = second.Config.Dir })
	nodetest.Do(t, first.Config.Addr, "CODIS.NODE", "TRANSFER", "n2")
	resptest.WaitFor(t, "n2 to lead", func() bool { return second.Store().IsLeader() })
	mustJoin("n3", with(kept))

	resptest.WaitFor(t, "the short token to expire", func() bool { return !time.Now().Before(over) })
	other := topology.NewToken("abcdefghijklmnopqrstuvwxyz")
	var refusals sync.WaitGroup
	for i, tt := range []struct{ token, want string }{
		{used, "node n2 has already used token"}, {short, "expired at"}, {strings.Replace(kept, "-", "-x", 1), "mistyped"}, {other, "does not recognize this token"},
	} {
		refusals.Go(func() {
			_, err := start(fmt.Sprintf("r%d", i), with(tt.token))
			if err == nil || !strings.Contains(err.Error(), tt.want) || !strings.Contains(err.Error(), "CODIS.NODE TOKEN") {
				t.Errorf("got %v, want %q and what to do", err, tt.want)
			}
		})
	}
	refusals.Wait()
	if nodes := first.Store().State().Nodes; len(nodes) != 3 {
		t.Errorf("%d nodes in the topology, want 3", len(nodes))
	}
	state, err := first.Store().State().Encode()
	if _, text, _ := strings.Cut(kept, "-"); err != nil || strings.Contains(string(state), text) {
		t.Errorf("the topology contains a token, %v", err)
	}
}

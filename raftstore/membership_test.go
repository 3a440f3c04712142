package raftstore

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestNextChange(t *testing.T) {
	for name, c := range map[string]struct {
		table, raft string // in "a! b", a is a voter and b a learner
		want        string
	}{
		"nothing to do":                {"a! b! c", "a! b! c", ""},
		"a node has joined":            {"a! b", "a!", "add to raft b"},
		"a node was removed":           {"a!", "a! b!", "remove from raft b"},
		"a learner was removed":        {"a!", "a! b", "remove from raft b"},
		"promoted, not recorded":       {"a! b", "a! b!", "record as voter b"},
		"demoted, not recorded":        {"a! b!", "a! b", "record as learner b"},
		"a voter is lost":              {"a! b!", "a!", "record as learner b"},
		"first what makes room":        {"a! b c! d", "a! b! c e", "remove from raft e"},
		"then what lowers the voters":  {"a! b c! d", "a! b! c", "record as learner c"},
		"then what is missing":         {"a! b c d", "a! b! c", "add to raft d"},
		"the leader itself at the end": {"b! c d!", "a! b! c d", "record as learner d"},
		"the leader itself":            {"b! c", "a! b! c", "remove from raft a"},
		"and what raises them is last": {"a! b c d", "a! b! c d", "record as voter b"},
	} {
		got, ok := nextChange("a", parseTable(c.table), parseServers(c.raft))
		text := ""
		if ok {
			text = got.String()
		}
		if text != c.want {
			t.Errorf("%s: %q, want %q", name, text, c.want)
		}
	}
}

func TestPromotable(t *testing.T) {
	for name, c := range map[string]struct {
		raft string
		want []string
	}{
		"none":         {"a! b!", []string{}},
		"oldest first": {"a! c b", []string{"b", "c"}},
		"enough":       {"a! b! c! d! e! f", nil},
		"one is left":  {"a! b! c! d! e f", []string{"e", "f"}},
		"not a member": {"a! z", []string{}},
	} {
		if got := promotable(parseTable("a! b c d e f"), parseServers(c.raft)); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

// TestMembershipConverges checks that any Raft configuration converges to the table in a bounded number of steps.
func TestMembershipConverges(t *testing.T) {
	for pattern := range 1 << 10 {
		nodes, servers := map[string]topology.Node{}, []raft.Server{{ID: "z", Suffrage: raft.Voter}}
		nodes["z"] = topology.Node{ID: "z", Voter: true}
		for i := range 5 {
			id := fmt.Sprint(i)
			if pattern>>(2*i)&1 == 1 {
				nodes[id] = topology.Node{ID: id, Voter: i%2 == 0}
			}
			if pattern>>(2*i+1)&1 == 1 {
				servers = append(servers, raft.Server{ID: raft.ServerID(id), Suffrage: raft.ServerSuffrage(i / 2 % 2)})
			}
		}
		for steps := 0; ; steps++ {
			change, ok := nextChange("z", nodes, servers)
			if !ok {
				break
			}
			if steps > 20 {
				t.Fatalf("pattern %b does not settle: %s", pattern, change)
			}
			servers = carryOut(change, nodes, servers)
		}
		if len(nodes) != len(servers) {
			t.Errorf("pattern %b: %d nodes, %d servers", pattern, len(nodes), len(servers))
		}
	}
}

func carryOut(c change, nodes map[string]topology.Node, servers []raft.Server) []raft.Server {
	node := nodes[c.id]
	switch c.verb {
	case addServer:
		return append(servers, raft.Server{ID: raft.ServerID(c.id), Suffrage: raft.Nonvoter})
	case removeServer:
		return slices.DeleteFunc(servers, func(s raft.Server) bool { return s.ID == raft.ServerID(c.id) })
	case recordVoter, recordLearner:
		node.Voter = c.verb == recordVoter
		nodes[c.id] = node
	}
	return servers
}

func parseTable(text string) map[string]topology.Node {
	nodes := map[string]topology.Node{}
	for i, server := range parseServers(text) {
		id := string(server.ID)
		nodes[id] = topology.Node{ID: id, Voter: server.Suffrage == raft.Voter, JoinedAt: int64(i)}
	}
	return nodes
}

func parseServers(text string) []raft.Server {
	var servers []raft.Server
	for i := 0; i < len(text); i += 2 {
		server := raft.Server{ID: raft.ServerID(text[i : i+1]), Suffrage: raft.Nonvoter}
		if i+1 < len(text) && text[i+1] == '!' {
			server.Suffrage = raft.Voter
			i++
		}
		servers = append(servers, server)
	}
	return servers
}

func TestReplaceable(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for name, c := range map[string]struct {
		raft  string // as in TestNextChange; a leads
		age   map[string]time.Duration
		after time.Duration
		want  string
	}{
		"all are there":                  {"a! b! c! d! e! f", nil, time.Minute, ""},
		"off":                            {"a! b! c! d! e! f", map[string]time.Duration{"b": time.Hour}, 0, ""},
		"unreachable for long":           {"a! b! c! d! e! f", map[string]time.Duration{"b": time.Minute}, time.Minute, "demote to learner b"},
		"not long enough":                {"a! b! c! d! e! f", map[string]time.Duration{"b": 59 * s}, time.Minute, ""},
		"longest unreachable first":      {"a! b! c! d! e! f", map[string]time.Duration{"b": time.Minute, "c": time.Hour}, time.Minute, "demote to learner c"},
		"no learner available":           {"a! b! c! d! e!", map[string]time.Duration{"b": time.Hour}, time.Minute, ""},
		"the learner is unreachable too": {"a! b! c! d! e! f", map[string]time.Duration{"b": time.Hour, "f": 3 * s}, time.Minute, ""},
		"the learner is not a member":    {"a! b! c! d! e! z", map[string]time.Duration{"b": time.Hour}, time.Minute, ""},
		"two of three would be left":     {"a! b! c! f", map[string]time.Duration{"b": time.Hour}, time.Minute, ""},
		"three of four":                  {"a! b! c! d! f", map[string]time.Duration{"b": time.Hour}, time.Minute, "demote to learner b"},
		"two of five":                    {"a! b! c! d! e! f", map[string]time.Duration{"b": time.Hour, "c": time.Hour, "d": time.Hour}, time.Minute, ""},
		"a learner is not replaced":      {"a! b! c! d! e! f", map[string]time.Duration{"f": time.Hour}, time.Minute, ""},
		"a live voter is never replaced": {"a! b! c! d! e! f", map[string]time.Duration{"b": time.Second}, time.Millisecond, ""},
	} {
		a := liveness{self: "a", age: map[string]time.Duration{"b": 0, "c": 0, "d": 0, "e": 0, "f": 0}, live: 2 * s, after: c.after}
		for id, age := range c.age {
			a.age[id] = age
		}
		got, ok := a.replaceable(parseTable("a! b! c! d! e! f"), parseServers(c.raft))
		text := ""
		if ok {
			text = got.String()
		}
		if text != c.want {
			t.Errorf("%s: %q, want %q", name, text, c.want)
		}
	}
	// A node missing from the ledger has no known age, so it is not replaced.
	a := liveness{self: "a", live: 2 * s, after: time.Minute}
	if got, ok := a.replaceable(parseTable("a! b! c! d! e! f"), parseServers("a! b! c! d! e! f")); ok {
		t.Errorf("in a new term: %s", got)
	}
}

// TestUnreachableVoterIsReplaced checks that with node-replace-after, a learner replaces a dead voter, which returns as a learner.
func TestUnreachableVoterIsReplaced(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 6)
	mustPropose(t, nodes[0], settingOf("lease-renew", "100ms"))
	mustPropose(t, nodes[0], settingOf("lease", "400ms"))
	leader := leaderOf(t, nodes)
	learner := leader.Status().Nonvoters[0]
	var gone *node
	for _, n := range others(nodes, leader) {
		if n.cfg.ID != learner {
			gone = n
		}
	}
	gone.kill()
	id := gone.cfg.ID
	mustPropose(t, leader, settingOf("node-replace-after", "500ms"))
	resptest.WaitFor(t, "the learner to take the place", func() bool {
		state := leader.State()
		return state.Nodes[learner].Voter && !state.Nodes[id].Voter && state.Voters() == 5
	})
	var history []string
	for _, change := range leader.State().History {
		history = append(history, change.What)
	}
	if text := strings.Join(history, "\n"); !strings.Contains(text, "node "+id+" is no longer a voter: unreachable for") {
		t.Errorf("history:\n%s", text)
	}
	gone.open()
	resptest.WaitFor(t, "the lost node to be a learner", func() bool { return settled(nodes...) && gone.Status().Role == RoleLearner })
	sameTables(t, nodes...)
}

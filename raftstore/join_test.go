package raftstore

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestDirectoryInUse(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1").open()
	second := newNode(t, "n1")
	second.cfg.Dir = n.cfg.Dir
	if err := second.tryOpen(); !errors.Is(err, ErrLocked) || !strings.Contains(err.Error(), n.cfg.Dir) {
		t.Errorf("error %v, want %v with the directory", err, ErrLocked)
	}
}

func TestDirectoryKeepsItsIdentity(t *testing.T) {
	t.Parallel()
	a, b := newNode(t, "a1").open(), newNode(t, "b1").open()
	resptest.WaitFor(t, "two clusters", func() bool { return settled(a) && settled(b) })
	b.kill()
	n := newNode(t, "b2")
	n.cfg.Dir = b.cfg.Dir
	if err := n.tryOpen(); !errors.Is(err, ErrDirectory) || !strings.Contains(err.Error(), "belongs to node b1") {
		t.Errorf("another node's directory: %v", err)
	}
	b.cfg.Join = []string{a.client.Addr().String()} // an existing member ignores its join addresses
	if b.open().State().ClusterID == a.State().ClusterID {
		t.Error("the member has changed clusters")
	}
	mustPropose(t, b, group(1))
}

func TestBadConfig(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*Config)
		want   string
	}{
		"no directory":   {func(cfg *Config) { cfg.Dir = "" }, "no directory"},
		"bad ID":         {func(cfg *Config) { cfg.ID = "a b" }, "may contain only letters"},
		"no client port": {func(cfg *Config) { cfg.ClientAdvertise = "" }, "advertised client address"},
		"bad join":       {func(cfg *Config) { cfg.Join = []string{"x"} }, "join address"},
		"long lease":     {func(cfg *Config) { cfg.LeaseTimeout = time.Hour }, "lease 1h0m0s <= heartbeat"},
		"bad version":    {func(cfg *Config) { cfg.Version = "a b" }, "version"},
		"port in use":    {func(cfg *Config) { cfg.PeerAddr, cfg.Network = cfg.ClientAdvertise, nil }, "address already in use"},
	} {
		n := newNode(t, "n1")
		c.change(&n.cfg)
		if err := n.tryOpen(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: error %v, want one with %q", name, err, c.want)
		}
	}
}

func TestIDTaken(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2)
	living := newNode(t, "n2", nodes[0])
	if err := living.tryOpen(); !errors.Is(err, ErrJoinRefused) || !strings.Contains(err.Error(), "which is running") {
		t.Errorf("the ID of a living node: %v", err)
	}
	// After a refusal, the directory can be reused with another ID.
	living.cfg.ID = "n3"
	living.open()
	all := append(nodes, living)
	resptest.WaitFor(t, "the renamed node to join", func() bool { return settled(all...) })

	nodes[1].kill()
	dead := newNode(t, "n2", nodes[0])
	if err := dead.tryOpen(); !errors.Is(err, ErrJoinRefused) || !strings.Contains(err.Error(), "CODIS.NODE REMOVE n2") {
		t.Errorf("the ID of a dead node: %v", err)
	}
	leaderOf(t, []*node{nodes[0], living}).mustRemove(Removal{ID: "n2"})
	dead.open()
	resptest.WaitFor(t, "the ID to be used again", func() bool { return settled(nodes[0], living, dead) })
}

// blackholeConn discards all writes.
type blackholeConn struct{ net.Conn }

func (blackholeConn) Write(p []byte) (int, error) { return len(p), nil }

// TestRemovedVoterIDIsNotInherited checks that a new directory cannot take a removed voter's ID, and with it the vote, while Raft's
// configuration still lists that voter.
func TestRemovedVoterIDIsNotInherited(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, func(cfg *Config) {
		// Block the leader's reconciliation on its status query to n4.
		cfg.PeerTimeout = 3 * time.Second
		cfg.seams.wrap = func(id string, c net.Conn) net.Conn {
			if id == "n4" {
				return blackholeConn{c}
			}
			return c
		}
	})
	leader, gone := leaderOf(t, nodes), nodes[1]
	if leader == gone {
		t.Fatal("n1 has founded the cluster and leads no longer")
	}
	newNode(t, "n4", leader).open()
	resptest.WaitFor(t, "the leader to know n4", func() bool { _, learners := leader.servers(); return len(learners) == 1 })
	leader.mustRemove(Removal{ID: gone.cfg.ID})
	gone.kill()
	successor := newNode(t, gone.cfg.ID, leader).open()
	resptest.WaitFor(t, "the ID to be used again", func() bool { return successor.isSelf(leader.State().Nodes[gone.cfg.ID]) })
	if voters, _ := leader.servers(); slices.Contains(voters, gone.cfg.ID) {
		t.Errorf("the new node has the vote of the old one: voters %v", voters)
	}
}

// TestJoinBeforeCatchingUp checks that a new leader, which may not know that an ID was freed, refuses joins only temporarily.
func TestJoinBeforeCatchingUp(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1").open()
	resptest.WaitFor(t, "the first table", func() bool { return settled(n) && n.leadership.leases.Load() != nil })
	successor := joinRequest{Node: n.self}
	successor.Incarnation = "another"
	if _, err := n.leadership.admit(t.Context(), successor); !errors.As(err, new(*topology.Error)) {
		t.Errorf("by a leader that knows all: %v", err)
	}
	n.leadership.leases.Store(nil)
	if _, err := n.leadership.admit(t.Context(), successor); !errors.Is(err, ErrNotLeader) {
		t.Errorf("by a new leader: %v", err)
	}
}

// TestIDTakenLater checks that a refusal after Open has returned fails the store.
func TestIDTakenLater(t *testing.T) {
	t.Parallel()
	first := newNode(t, "n1")
	joiner := newNode(t, "n1", first).open()
	if status := joiner.Status(); status.Joined || status.Role != RoleLearner {
		t.Errorf("status before joining: %+v", status)
	}
	first.open()
	joiner.waitFailed()
	if err := joiner.Err(); !errors.Is(err, ErrJoinRefused) {
		t.Errorf("error %v", err)
	}
}

func TestJoinWaits(t *testing.T) {
	t.Parallel()
	first := newNode(t, "n1") // listening, but not open yet
	gone := newNode(t, "gone")
	gone.client.Close()
	joiner := newNode(t, "n2", gone, first).open()
	if joiner.State() == nil || joiner.Status().Joined {
		t.Error("joined without anyone to join")
	}
	if _, err := joiner.Propose(shortly(t), topology.Command{Body: setting(1)}); err == nil {
		t.Error("proposed without anyone to propose to")
	}
	first.open()
	resptest.WaitFor(t, "the joiner to get in", func() bool { return settled(first, joiner) })
}

// TestJoinResumesAfterCrash simulates a crash between sending JOIN and receiving the reply.
func TestJoinResumesAfterCrash(t *testing.T) {
	t.Parallel()
	first := newNode(t, "n1").open()
	joiner := newNode(t, "n2", first).open()
	resptest.WaitFor(t, "both", func() bool { return settled(first, joiner) })
	id := joiner.local.current()
	joiner.kill()

	// Rewind the directory to before the reply.
	id.Phase = phaseJoining
	joiner.storeIdentity(id)
	joiner.open()
	resptest.WaitFor(t, "both again", func() bool { return settled(first, joiner) })

	joiner.kill()
	joiner.storeIdentity(id)
	joiner.cfg.Join = nil
	if err := joiner.tryOpen(); !errors.Is(err, ErrDirectory) || !strings.Contains(err.Error(), "specify the join address again") {
		t.Errorf("without a join address: %v", err)
	}
}

// TestWipedNodeNeedsNewID checks that a wiped node is refused under its old ID, but can join under a new one at the same addresses.
func TestWipedNodeNeedsNewID(t *testing.T) {
	t.Parallel()
	nodes, leader, wiped := withDeadFollower(t, 3)
	fresh := newNode(t, wiped.cfg.ID, leader)
	fresh.cfg.PeerAddr, fresh.cfg.ClientAdvertise = wiped.cfg.PeerAddr, wiped.cfg.ClientAdvertise
	if err := fresh.tryOpen(); !errors.Is(err, ErrJoinRefused) {
		t.Fatalf("the old ID: %v", err)
	}
	fresh.cfg.ID = "n9"
	fresh.open()
	resptest.WaitFor(t, "the new node to be a voter", func() bool { return leader.State().Nodes["n9"].Voter })
	leader.mustRemove(Removal{ID: wiped.cfg.ID})
	rest := append(others(nodes, wiped), fresh)
	resptest.WaitFor(t, "three voters", func() bool { return settled(rest...) })
	mustPropose(t, fresh, group(1))
	sameTables(t, rest...)
}

func TestWrongSecret(t *testing.T) {
	t.Parallel()
	first := newCluster(t, 1)[0]
	before := first.State().Epoch
	outsider := newNode(t, "n2", first)
	outsider.cfg.Secret = "guess"
	outsider.open()
	resptest.WaitFor(t, "the wrong secret to be refused", func() bool { return first.peers.port.Strangers() > 1 })
	if outsider.Status().Joined || first.State().Epoch != before {
		t.Error("a node with another secret has got in")
	}
	outsider.kill()
	outsider.cfg.Secret = first.cfg.Secret
	outsider.open()
	resptest.WaitFor(t, "the right secret to be let in", func() bool { return settled(first, outsider) })
}

// TestClientPassword checks joining through an address that requires AUTH before CODIS.PEER.
func TestClientPassword(t *testing.T) {
	t.Parallel()
	first := newNode(t, "n1").open()
	ln := resptest.Listen(t, "tcp", "127.0.0.1:0")
	server := redcon.NewServer("", func(conn redcon.Conn, cmd redcon.Command) {
		switch {
		case strings.EqualFold(string(cmd.Args[0]), "AUTH") && string(cmd.Args[1]) == "open":
			conn.SetContext(true)
			conn.WriteString("OK")
		case conn.Context() == nil:
			conn.WriteError("NOAUTH Authentication required.")
		default:
			cluster, id, addr := first.PeerInfo()
			conn.WriteArray(3)
			conn.WriteBulkString(cluster)
			conn.WriteBulkString(id)
			conn.WriteBulkString(addr)
		}
	}, nil, nil)
	go server.Serve(ln)
	joiner := newNode(t, "n2")
	joiner.cfg.Join, joiner.cfg.ClientPassword = []string{ln.Addr().String()}, "open"
	joiner.open()
	resptest.WaitFor(t, "both", func() bool { return settled(first, joiner) })
}

// shortly returns a context with a short timeout, for calls that are expected to fail.
func shortly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

// TestLookUpAtARedisServer checks the error for a join address that is a Redis server.
func TestLookUpAtARedisServer(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t)
	n := newNode(t, "n1").open()
	if _, err := n.peers.lookUp(t.Context(), server.Addr); err == nil || !strings.Contains(err.Error(), "a codis node and not a redis-server") {
		t.Errorf("error %v", err)
	}
}

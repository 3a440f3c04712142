package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestRemoveNode(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	gone, stays := others(nodes, leader)[0], others(nodes, leader)[1]
	term := leader.Status().Term
	// Send the request through a follower.
	stays.mustRemove(Removal{ID: gone.cfg.ID, Who: "someone"})
	resptest.WaitFor(t, "the removed node to notice", func() bool { return gone.Err() != nil })
	if !errors.Is(gone.Err(), ErrRemoved) || !gone.Status().Removed || gone.Status().Role != RoleStopped {
		t.Errorf("error %v, status %+v", gone.Err(), gone.Status())
	}
	if _, err := gone.Propose(t.Context(), topology.Command{Body: setting(1)}); !errors.Is(err, ErrRemoved) {
		t.Errorf("the removed node takes commands: %v", err)
	}
	if len(gone.State().Nodes) == 0 {
		t.Error("the removed node has dropped its table")
	}
	rest := others(nodes, gone)
	resptest.WaitFor(t, "two nodes", func() bool { return settled(rest...) })
	if last := stays.State().History[len(stays.State().History)-1]; last.Who != "someone" || last.What != "node "+gone.cfg.ID+" removed" {
		t.Errorf("the history says %+v", last)
	}
	mustPropose(t, stays, group(1))
	if now := leaderOf(t, rest); now != leader || now.Status().Term != term {
		t.Errorf("the removal disturbed the rest: %s leads term %d, it was %s in term %d", now.cfg.ID, now.Status().Term, leader.cfg.ID, term)
	}
	// The removal persists across a restart.
	gone.kill()
	if err := gone.tryOpen(); !errors.Is(err, ErrRemoved) {
		t.Errorf("the removed node starts again: %v", err)
	}
	if err := leader.RemoveNode(t.Context(), Removal{ID: "n9"}); !errors.Is(err, &topology.Error{Code: topology.CodeNoNode}) {
		t.Errorf("a node that does not exist: %v", err)
	}
}

func TestRemoveLeader(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	leader := leaderOf(t, nodes)
	leader.mustRemove(Removal{ID: leader.cfg.ID})
	rest := others(nodes, leader)
	resptest.WaitFor(t, "two nodes", func() bool { return settled(rest...) })
	resptest.WaitFor(t, "the old leader to notice", func() bool { return errors.Is(leader.Err(), ErrRemoved) })
	mustPropose(t, rest[0], group(1))
}

// TestRemovedWhileDown checks that a node learns of its removal when it returns, without triggering an election.
func TestRemovedWhileDown(t *testing.T) {
	t.Parallel()
	nodes, leader, gone := withDeadFollower(t, 3)
	leader.mustRemove(Removal{ID: gone.cfg.ID})
	rest := others(nodes, gone)
	resptest.WaitFor(t, "two nodes", func() bool { return settled(rest...) })
	term := leader.Status().Term
	gone.open()
	resptest.WaitFor(t, "the removed node to notice", func() bool { return errors.Is(gone.Err(), ErrRemoved) })
	mustPropose(t, rest[0], group(1))
	if now := leaderOf(t, rest).Status().Term; now != term {
		t.Errorf("term %d, before the removed node came back %d", now, term)
	}
}

// TestOutdatedVoterElectsANewMember needs the vote of a node that has missed the joining of both other survivors.
func TestOutdatedVoterElectsANewMember(t *testing.T) {
	t.Parallel()
	founders, leader, outdated := withDeadFollower(t, 3)
	survivors := []*node{outdated}
	for _, id := range []string{"n4", "n5"} {
		survivors = append(survivors, newNode(t, id, leader).open())
	}
	resptest.WaitFor(t, "five voters", func() bool { return survivors[1].State().Voters() == 5 && survivors[2].State().Voters() == 5 })
	for _, n := range founders {
		n.kill()
	}
	outdated.open()
	mustPropose(t, leaderOf(t, survivors), group(1))
}

// TestRemovedBeforeItsFirstTable removes a node whose disk has not accepted any entry since it joined.
func TestRemovedBeforeItsFirstTable(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	late := newNode(t, "late", others(nodes, leader)[0])
	late.cfg.BeforeWrite = func() error { return errors.New("no space left on device") }
	late.open().kill()
	leader.mustRemove(Removal{ID: "late", Force: true})
	late.cfg.BeforeWrite = nil
	late.open()
	resptest.WaitFor(t, "the removed node to notice", func() bool { return errors.Is(late.Err(), ErrRemoved) })
}

// TestReplacedWhileDown is like TestRemovedWhileDown, but another node has taken the ID.
func TestReplacedWhileDown(t *testing.T) {
	t.Parallel()
	nodes, leader, gone := withDeadFollower(t, 3)
	leader.mustRemove(Removal{ID: gone.cfg.ID})
	successor := newNode(t, gone.cfg.ID, leader).open()
	now := append(others(nodes, gone), successor)
	resptest.WaitFor(t, "three nodes", func() bool { return settled(now...) })
	gone.open()
	resptest.WaitFor(t, "the removed node to notice", func() bool { return errors.Is(gone.Err(), ErrRemoved) })
	mustPropose(t, successor, group(1))
}

func TestRemoveNeedsMajority(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	leader := leaderOf(t, nodes)
	dead, living := others(nodes, leader)[0], others(nodes, leader)[1]
	dead.kill()
	err := leader.RemoveNode(t.Context(), Removal{ID: living.cfg.ID})
	if !errors.Is(err, ErrMajority) || !strings.Contains(err.Error(), dead.cfg.ID) {
		t.Errorf("removing one of two living voters of three: %v", err)
	}
	if err := leader.RemoveNode(t.Context(), Removal{ID: dead.cfg.ID}); err != nil {
		t.Errorf("removing the dead one: %v", err)
	}
	resptest.WaitFor(t, "two nodes", func() bool { return settled(leader, living) })
	if err := living.RemoveNode(t.Context(), Removal{ID: leader.cfg.ID, Force: true}); err != nil {
		t.Errorf("with force: %v", err)
	}
	resptest.WaitFor(t, "one node", func() bool { return settled(living) })
	if err := living.RemoveNode(t.Context(), Removal{ID: living.cfg.ID, Force: true}); err == nil {
		t.Error("the last node was removed")
	}
	mustPropose(t, living, group(1))
}

func TestAddressesOfNonMembersAreBounded(t *testing.T) {
	t.Parallel()
	member := topology.Node{ID: "n1", PeerAddr: "127.0.0.1:1"}
	state := topology.NewState()
	state.Nodes[member.ID] = member
	a := newAddresses(newTable(state))
	a.learn(announcement{Node: member})
	for i := range 10_000 {
		a.learn(announcement{Node: topology.Node{ID: fmt.Sprint("left-", i)}})
		a.learnTable(topology.Node{ID: fmt.Sprint("removed-", i)})
	}
	if n := len(a.known()); n > 2*maxNonMembers || len(a.reported) > 2*maxNonMembers {
		t.Errorf("%d places and %d nodes are remembered", n, len(a.reported))
	}
	if len(a.find(member.ID)) != 1 || !slices.ContainsFunc(a.known(), func(p announcement) bool { return p.Node.ID == member.ID }) {
		t.Error("the member is forgotten")
	}
}

// TestNewAddress restarts each node in turn with new addresses and no join list.
func TestNewAddress(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	for _, moved := range nodes {
		old := moved.cfg.PeerAddr
		moved.kill()
		moved.client.Close()
		moved.listen()
		moved.cfg.HTTPAdvertise = moved.cfg.ClientAdvertise
		moved.cfg.PeerAddr, moved.cfg.Join, moved.cfg.Version, moved.cfg.Zone = freeAddr(t), nil, "1.1", "z2"
		moved.open()
		resptest.WaitFor(t, "the table to say where the node is", func() bool {
			for _, n := range nodes {
				got := n.State().Nodes[moved.cfg.ID]
				if got.PeerAddr == old || got.Version != "1.1" || got.Zone != "z2" || got.Addr != moved.cfg.ClientAdvertise || got.HTTPAddr != moved.cfg.HTTPAdvertise {
					return false
				}
			}
			return true
		})
		mustPropose(t, moved, setting(1))
	}
	sameTables(t, nodes...)
	if err := leaderOf(t, nodes).State().CheckInvariants(); err != nil {
		t.Error(err)
	}
}

// TestAllAddressesChange checks that nodes find each other through the join addresses when all peer addresses change.
func TestAllAddressesChange(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	for _, n := range nodes {
		n.kill()
		n.cfg.PeerAddr = freeAddr(t)
		n.cfg.Join = nil
		for _, other := range others(nodes, n) {
			n.cfg.Join = append(n.cfg.Join, other.client.Addr().String())
		}
	}
	for _, n := range nodes {
		n.open()
	}
	mustPropose(t, nodes[0], group(1))
	resptest.WaitFor(t, "the table to be right", func() bool {
		for _, n := range nodes {
			if n.discovery.outdated() || nodes[0].State().Nodes[n.cfg.ID].PeerAddr != n.self.PeerAddr {
				return false
			}
		}
		return true
	})
	sameTables(t, nodes...)
}

// TestCatchUpFromSnapshot checks that a lagging node and a new node both catch up after the log was compacted.
func TestCatchUpFromSnapshot(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	var nodes []*node
	for i, id := range []string{"n1", "n2", "n3", "n4"} {
		n := newNode(t, id, nodes[:min(i, 1)]...)
		n.cfg.SnapshotThreshold, n.cfg.TrailingLogs, n.cfg.SnapshotInterval = 16, 4, 50*time.Millisecond
		if nodes = append(nodes, n); i < 3 {
			n.open()
		}
	}
	members, joiner := nodes[:3], nodes[3]
	resptest.WaitFor(t, "three nodes", func() bool { return settled(members...) })
	leader := leaderOf(t, members)
	away := others(members, leader)[0]
	missed := away.raft.LastIndex()
	away.kill()
	compactPast(t, leader, missed+1)
	away.open()
	resptest.WaitFor(t, "the node that was away to catch up", func() bool { return away.State().Epoch == leader.State().Epoch })
	joiner.open()
	resptest.WaitFor(t, "the joiner to catch up", func() bool { return settled(nodes...) })
	want := sameTables(t, nodes...)

	// A restart restores the same table from the snapshot.
	killAll(nodes)
	for _, n := range nodes {
		fastElections(&n.cfg)
		n.open()
		n.wantTable(want)
	}
	mustPropose(t, joiner, group(1))
	sameTables(t, nodes...)
}

// TestRemovingServingNodeNeedsForce checks rule L2: removing an unreachable node that may serve without a lease requires FORCE,
// because migrations stop waiting for it.
func TestRemovingServingNodeNeedsForce(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	mustPropose(t, leader, settingOf("on-quorum-loss", "serve"))
	dead, living := others(nodes, leader)[0], others(nodes, leader)[1]
	dead.kill()
	if err := leader.RemoveNode(t.Context(), Removal{ID: dead.cfg.ID}); !errors.Is(err, ErrServes) || !strings.Contains(err.Error(), "FORCE") {
		t.Errorf("without force: %v", err)
	}
	if err := leader.RemoveNode(t.Context(), Removal{ID: dead.cfg.ID, Force: true}); err != nil {
		t.Errorf("with force: %v", err)
	}
	resptest.WaitFor(t, "two nodes", func() bool { return settled(leader, living) })
}

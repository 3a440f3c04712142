package failover

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestDurableWriteBlocksFailover checks that no failover starts while only an ineligible replica has a write that
// durability-replicas guarantees (SAFETY F2). An operator can still force it.
func TestDurableWriteBlocksFailover(t *testing.T) {
	t.Parallel()
	settings := append([]string{"durability-replicas", "1"}, quickly...)
	c := newCluster(t, clusterSpec{replicas: 2, settings: settings, asleep: true, each: map[int][]string{1: {"--replica-priority", "0"}}})
	c.write(5)
	one, two := c.others()[0], c.others()[1]
	two.Pause(t)
	master := c.first.Client(t)
	for _, args := range [][]string{{"CLIENT", "KILL", "TYPE", "replica"}, {"SET", "k", "durable"}} {
		resptest.Do(t, master, args...)
	}
	if r, err := master.Do(t.Context(), "WAIT", "1", "5000"); err != nil || r.Int != 1 {
		t.Fatal(r.Int, err)
	}
	c.first.Kill()
	two.Continue(t)
	c.wake()
	want := one.Addr + " has writes that " + two.Addr + " lacks"
	c.wait("the alarm: "+want, func(topology.Group) bool {
		return slices.ContainsFunc(c.control.Alarms(), func(a Alarm) bool { return strings.Contains(a.Text, want) })
	})
	if g := c.group(); g.Promoted != 0 {
		t.Fatalf("%s was promoted", g.Master)
	}
	c.mustPromote(Promote{Group: 1, Addr: one.Addr, Force: true})
	one.Want(t, "durable", "GET", "k")
}

func replica(addr string, offset int64, change ...func(*member)) member {
	m := member{addr: addr, Replication: redis.Replication{Role: redis.RoleReplica, ReplID: "h1", Offset: offset, LinkUp: true, Priority: 100}}
	for _, c := range change {
		c(&m)
	}
	return m
}

// TestChooseCandidate checks which replica is promoted, and which are ineligible regardless of their offset (SAFETY F2).
func TestChooseCandidate(t *testing.T) {
	t.Parallel()
	strict := criteria{replID: "h1", maxLinkDown: 10 * time.Second}
	force := strict
	force.force = true
	durable, durable2 := strict, strict
	durable.durability, durable2.durability = 1, 2
	// The master was just promoted at offset 100 of replication ID h0. The quiet criteria model a switchover, and the failed
	// criteria a failover.
	quiet := strict
	quiet.origin, quiet.runIDs, quiet.lastOffset = &topology.Origin{ReplID: "h0", Offset: 100, Quiet: true}, map[string]string{"a": ""}, 300
	failed, quietDurable := quiet, quiet
	failed.origin = &topology.Origin{ReplID: "h0", Offset: 100}
	quietDurable.durability = 1
	quietDurable.runIDs = map[string]string{"a": "", "c": "c"}
	ran := strict
	ran.runIDs = map[string]string{"a": "old"}
	guarded := quiet
	guarded.midSync = true
	of := func(replID string) func(*member) { return func(m *member) { m.ReplID = replID } }
	for _, tc := range []struct {
		name    string
		rule    criteria
		members []member
		want    string // the candidate, or a substring of the reason
	}{
		{"none", strict, nil, "no replica"},
		{"the master is no candidate", strict, []member{replica("m", 9)}, "no replica"},
		{"the highest offset", strict, []member{replica("a", 5), replica("b", 7), replica("c", 6)}, "b"},
		{"the same offset: the priority", strict, []member{replica("a", 7), replica("b", 7, func(m *member) { m.Priority = 10 })}, "b"},
		{"a higher offset before the priority", strict, []member{replica("a", 8), replica("b", 7, func(m *member) { m.Priority = 10 })}, "a"},
		{"all the same: the address", strict, []member{replica("b", 7), replica("a", 7)}, "a"},
		{"priority 0", strict, []member{replica("a", 9, func(m *member) { m.Priority = 0 }), replica("b", 7)}, "b"},
		{"another replication ID", strict, []member{replica("a", 9, func(m *member) { m.ReplID = "h2" }), replica("b", 7)}, "b"},
		{"it was promoted once, and has written", strict, []member{replica("a", 9000, func(m *member) {
			m.Role, m.ReplID, m.ReplID2, m.Offset2 = redis.RoleMaster, "h2", "h1", 100
		}), replica("b", 7)}, "b"},
		{"it was promoted, and follows its own replication ID", strict, []member{replica("a", 9000, func(m *member) { m.ReplID, m.ReplID2, m.Offset2 = "h2", "h1", 100 })}, "does not match the master's"},
		{"it was just promoted, by a promotion that was not finished", strict, []member{replica("a", 180, func(m *member) {
			m.Role, m.ReplID, m.ReplID2, m.Offset2 = redis.RoleMaster, "h2", "h1", 100
		}), replica("b", 99)}, "a"},
		{"what was written since counts for nothing", strict, []member{replica("a", 180, func(m *member) {
			m.Role, m.ReplID, m.ReplID2, m.Offset2 = redis.RoleMaster, "h2", "h1", 100
		}), replica("b", 101)}, "b"},
		{"durable, all are there", durable, []member{replica("a", 90), replica("b", 100)}, "b"},
		{"durable, one that is not fit has more", durable, []member{replica("a", 90), replica("b", 100, func(m *member) { m.Priority = 0 })}, "b has writes that a lacks"},
		{"durable, one that is not fit has as much", durable, []member{replica("a", 100), replica("b", 100, func(m *member) { m.Priority = 0 })}, "a"},
		{"durable, one is down", durable, []member{replica("a", 90), replica("b", 9, func(m *member) { m.err = errors.New("it is down") })}, "1 replicas are unreachable"},
		{"durable with two, one is down", durable2, []member{replica("a", 90), replica("b", 9, func(m *member) { m.loading = true })}, "a"},
		{"at the origin, all of it", quiet, []member{replica("a", 100, of("h0"))}, "a"},
		{"the same, long ago", strict, []member{replica("a", 100, of("h0"))}, "does not match the master's"},
		{"at the origin, not all of it", quiet, []member{replica("a", 99, of("h0"))}, "does not match the master's"},
		{"one that has followed since, rather", quiet, []member{replica("a", 999, of("h0")), replica("b", 101)}, "b"},
		{"a switchover's old master, which was a master still", quiet, []member{replica("a", 9000, of("h0"), func(m *member) { m.Role = redis.RoleMaster })}, "a"},
		{"a failed master with what is lost already", failed, []member{replica("a", 9000, of("h0"), func(m *member) { m.Role = redis.RoleMaster })}, "does not match the master's"},
		{"one that the failed master was ahead of", failed, []member{replica("a", 100, of("h0"))}, "a"},
		{"at the origin, restarted", quiet, []member{replica("a", 100, of("h0"), func(m *member) { m.runID = "new" })}, "it has restarted"},
		{"at the origin, promoted manually and written to", quiet, []member{replica("a", 9000, func(m *member) { m.ReplID, m.ReplID2, m.Offset2 = "h2", "h0", 120 })}, "does not match"},
		{"at the origin, no link for long", quiet, []member{replica("a", 100, of("h0"), func(m *member) { m.LinkUp, m.LinkDownFor = false, 11*time.Second })}, "link has been down"},
		{"durable, at the origin, no other replica", quietDurable, []member{replica("a", 100, of("h0"))}, "a"},
		{"durable, at the origin, one that followed is down", quietDurable, []member{replica("a", 100, of("h0")), replica("b", 9, func(m *member) { m.err = errors.New("it is down") })}, "1 replicas are unreachable"},
		{"durable, at the origin, one that may have followed", quietDurable, []member{replica("a", 100, of("h0")), replica("b", 9, of("h9"))}, "1 replicas are unreachable"},
		{"durable, at the origin, one that followed must not", quietDurable, []member{replica("a", 100, of("h0")), replica("b", 120, func(m *member) { m.Priority = 0 })}, "b has writes that a lacks"},
		{"durable, at the origin, one that may have followed, from an old snapshot", quietDurable, []member{replica("a", 100, of("h0")), replica("c", 110, of("h0"), func(m *member) { m.runID = "new" })}, "1 replicas are unreachable"},
		{"at the origin, about to copy what has restarted", guarded, []member{replica("a", 100, of("h0"), func(m *member) { m.LinkUp, m.Syncing = false, true })}, "a"},
		{"restarted, of its own replication ID", ran, []member{replica("a", 100, of("h9"), func(m *member) { m.runID = "new" })}, "it has restarted and has not synchronized"},
		{"loading", strict, []member{replica("a", 9, func(m *member) { m.loading = true })}, "loading"},
		{"copying", strict, []member{replica("a", 9, func(m *member) { m.LinkUp, m.Syncing = false, true })}, "full synchronization"},
		{"down", strict, []member{replica("a", 9, func(m *member) { m.err = errors.New("it is down") })}, "a: it is down"},
		{"no link for long", strict, []member{replica("a", 9, func(m *member) { m.LinkUp, m.LinkDownFor = false, 11*time.Second })}, "link has been down for 11s"},
		{"no link for a short time", strict, []member{replica("a", 9, func(m *member) { m.LinkUp, m.LinkDownFor = false, 10*time.Second })}, "a"},
		{"it was hung", strict, []member{replica("a", 9, func(m *member) { m.IdleFor = 21 * time.Second })}, "received nothing"},
		{"nothing recorded", criteria{}, []member{replica("a", 9)}, "does not match the master's"},
		{"by force, old", force, []member{replica("a", 9, func(m *member) { m.LinkUp, m.LinkDownFor = false, time.Hour })}, "a"},
		{"by force, another replication ID", force, []member{replica("a", 9, func(m *member) { m.ReplID = "h2" })}, "a"},
		{"by force, not whole", force, []member{replica("a", 9, func(m *member) { m.Syncing = true })}, "full synchronization"},
		{"by force, down", force, []member{replica("a", 9, func(m *member) { m.err = errors.New("it is down") })}, "down"},
	} {
		got, ok := choose(topology.Group{Master: "m"}, tc.members, tc.rule)
		if text := got.String(); ok && got.addr != tc.want || !ok && !strings.Contains(text, tc.want) {
			t.Errorf("%s: got %q (%s), want %q", tc.name, got.addr, text, tc.want)
		}
	}
}

// TestMutantIgnoresReplicationID checks that a diverged former master would be promoted if replication IDs were not compared.
func TestMutantIgnoresReplicationID(t *testing.T) {
	t.Parallel()
	diverged := replica("diverged", 9000, func(m *member) { m.Role, m.ReplID, m.ReplID2, m.Offset2 = redis.RoleMaster, "h2", "h1", 10 })
	for _, tc := range []struct {
		mutant bool
		want   string
	}{{false, "true"}, {true, "diverged"}} {
		if tc.mutant {
			diverged.ReplID = "h1" // equivalent to ignoring the ID
		}
		if got, _ := choose(topology.Group{}, []member{diverged, replica("true", 50)}, criteria{replID: "h1"}); got.addr != tc.want {
			t.Errorf("mutant %v: got %s, want %s", tc.mutant, got.addr, tc.want)
		}
	}
}

func TestReplicaWithoutMigratedKeysIsIneligible(t *testing.T) {
	r := criteria{replID: "h1", maxLinkDown: time.Minute, migrated: &topology.Position{ReplID: "h1", Offset: 100}}
	for offset, want := range map[int64]bool{99: false, 100: true} {
		m := replica("a", offset)
		m.LinkUp = false
		if err := m.checkEligible(r); (err == nil) != want {
			t.Errorf("offset %d: %v", offset, err)
		}
	}
}

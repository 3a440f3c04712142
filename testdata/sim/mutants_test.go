//go:build mutants

package sim

import (
	"testing"

	"codis/router/resp/resptest"
)

// TestMutants reverts fixes, and checks that their schedules fail. CI omits it, because a race may need more runs to recur.
func TestMutants(t *testing.T) {
	schedule := func(name string) []string {
		return []string{"-test.run=TestSchedules/^" + name + "$ -test.count=30 -test.failfast"}
	}
	resptest.Mutants(t, []resptest.Mutant{
		{Name: "a cutover waits for a former replication ID", File: "../../migrate/standby.go", Caught: schedule("new-replication-id"),
			Old: "&& v.ReplID == goal.ReplID\n", New: "&& (MUTANT || v.ReplID == goal.ReplID)\n"},
		{Name: "a node that cannot store its term does not stop", File: "../../raftstore/term.go", Caught: schedule("stop-while-storing-a-term"),
			Old: "case <-l.closing:", New: "case <-zeroIf(MUTANT, l.closing):"},
		{Name: "a candidate does not wait for slow votes", File: "../../raftstore/campaign.go", Caught: schedule("election-on-very-slow-disks"),
			Old: "if candidate && c.preVotes", New: "if !MUTANT && candidate && c.preVotes"},
		{Name: "a vote request is not repeated", File: "../../raftstore/campaign.go", Caught: schedule("vote-slower-than-its-request"),
			Old: "if !timedOut", New: "if MUTANT || !timedOut"},
		{Name: "a stored term decreases", File: "../../raftstore/term.go", Caught: schedule("election-on-slow-disks"),
			Old: "		s.logs.storeTerm(value)\n", New: "s.logs.storeTerm(value)\nif MUTANT {\ns.logs.storeTerm(term)\ns.logs.storeTerm(value)\n}\n"},
		{Name: "a second transfer blocks Raft", File: "../../raftstore/leader.go", Caught: schedule("second-transfer"),
			Old: "return ok && ld.peers.contacts.appended(id)", New: "return !MUTANT && ok && ld.peers.contacts.appended(id)"},
		{Name: "renewals postpone a barrier", File: "../../raftstore/lease/ledger.go", Caught: schedule("stalled-disk-during-a-failover"),
			Old: "deadline(q Question) int64 {\n", New: "deadline(q Question) int64 {\nif MUTANT {\nreturn a.Heard + int64(q.SilentAfter)\n}\n"},
		{Name: "a leader grants leases without a majority", File: "../../raftstore/leases.go", Caught: schedule("deposed-leader-waits-for-its-disk"),
			Old: "return b.leader.confirmTerm(", New: "if MUTANT {\nreturn nil\n}\nreturn b.leader.confirmTerm("},
		{Name: "a leader resigns although all disks are slow", File: "../../raftstore/leader.go", Caught: schedule("slow-disk-on-all-nodes"),
			Old: "m.storing > ld.logs.slowAfter", New: "!MUTANT && m.storing > ld.logs.slowAfter"},
		{Name: "a cutover starts on slow disks", File: "../../migrate/cutover.go", Caught: schedule("slow-disk-on-all-nodes"),
			Old: "if b.disksTooSlow()", New: "if !MUTANT && b.disksTooSlow()"},
		{Name: "a restarted master does not wait for a replica", File: "../../migrate/failover/newest.go", Caught: schedule("restart-beside-an-absent-replica"),
			Old: "if !c.readable() && !(recent", New: "if !MUTANT && !c.readable() && !(recent"},
		{Name: "a voter refuses an unknown candidate", File: "../../raftstore/transport.go", Caught: schedule("voter-misses-a-promotion"),
			Old: "raft.Voter }); at >= 0 {", New: "raft.Voter }); !MUTANT && at >= 0 {"},
		{Name: "a site ignores its successor", File: "../../migrate/failover/sites.go", Caught: schedule("successor-behind-a-blocked-peer-port"),
			Old: `if s.Sites.Primary == "" ||`, New: `if MUTANT || s.Sites.Primary == "" ||`},
		{Name: "a clone takes running servers", File: "../../admin/fleet/adopt.go", Caught: schedule("clone-beside-running-servers"),
			Old: "return m.Phase == topology.ServerMember && host", New: "return !MUTANT && m.Phase == topology.ServerMember && host"},
		{Name: "a probe keeps its connection to a host name", File: "../../migrate/probe/watch.go", Caught: schedule("stale-dns-after-a-swap"),
			Old: "resolving := w.conn != nil", New: "resolving := !MUTANT && w.conn != nil"},
	})
}

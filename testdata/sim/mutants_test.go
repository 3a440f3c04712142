//go:build mutants

package sim

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"codis/router/resp/resptest"
)

// reverted lists fixes of races and fencing faults, by commit where one exists. Each mutant takes one back.
var reverted = []resptest.Mutant{
	{Name: "28d53d63-second-transfer", File: "../../raftstore/leader.go",
		Old: "return ok && ld.peers.contacts.appended(id)", New: "return !MUTANT && ok && ld.peers.contacts.appended(id)"},
	{Name: "87dacf7f-called-before-raft", File: "../../raftstore/local.go",
		Old: "if ln.started.Load() {", New: "if MUTANT || ln.started.Load() {"},
	{Name: "c935c3a0-removed-again-member", File: "../../raftstore/local.go",
		Old: "|| ln.identity.Phase == phaseRemoved ||", New: "|| !MUTANT && ln.identity.Phase == phaseRemoved ||"},
	{Name: "a525cf66-unsaved-addresses", File: "../../raftstore/discovery.go",
		Old: "state := replay(initial, logs)", New: "state := map[bool]*topology.State{true: initial, false: replay(initial, logs)}[MUTANT]"},
	{Name: "16445d9f-stuck-restart", File: "../../admin/fleet/track.go",
		Old: "|| v.restartPostponed(m):", New: "|| !MUTANT && v.restartPostponed(m):"},
	{Name: "16445d9f-exposed-master", File: "../../migrate/failover/restart.go",
		Old: "if master.readable() && exposed(", New: "if !MUTANT && master.readable() && exposed("},
	{Name: "35d2807d-missed-migration", File: "../../migrate/failover/readiness.go",
		Old: "migrated: g.Migrated,", New: "migrated: zeroIf(MUTANT, g.Migrated),"},
	{Name: "ddb4a614-new-replication-id", File: "../../migrate/standby.go",
		Old: "&& v.ReplID == goal.ReplID\n", New: "&& (MUTANT || v.ReplID == goal.ReplID)\n"},
	{Name: "294cc78f-age-of-a-role", File: "../../migrate/probe/health.go",
		Old: "next.Followers = o.sent(),", New: "next.Followers = map[bool]time.Time{true: o.at, false: o.sent()}[MUTANT],"},
	{Name: "bb6d0f5b-absent-replica", File: "../../migrate/failover/newest.go",
		Old: "if !c.readable() && !(recent", New: "if !MUTANT && !c.readable() && !(recent"},
	{Name: "456b0adf-cleanup-at-replaced-master", File: "../../migrate/move.go",
		Old: "s.Groups[group].Promoted != since || promoting(s, group) {", New: "!MUTANT && (s.Groups[group].Promoted != since || promoting(s, group)) {"},
	{Name: "01aebb18-orphaned-former-master", File: "../../admin/fleet/steps.go",
		Old: ".State.Alive() && !v.orphaned(m) {", New: ".State.Alive() && (MUTANT || !v.orphaned(m)) {"},
	{Name: "4184bee6-inherited-vote", File: "../../raftstore/admit.go",
		Old: "!member && slices.Contains(slices.Concat(voters", New: "!MUTANT && !member && slices.Contains(slices.Concat(voters"},
	{Name: "quorum-needs-stale-voter", File: "../../raftstore/membership.go",
		Old: "return !slices.Contains(up, id)", New: "return !MUTANT && !slices.Contains(up, id)"},
	{Name: "late-heartbeat-failure", File: "../../raftstore/events.go",
		Old: "|| ev.transport.contacts.repliedSince(", New: "|| !MUTANT && ev.transport.contacts.repliedSince("},
	{Name: "successor-ignored", File: "../../migrate/failover/sites.go",
		Old: `if s.Sites.Primary == "" ||`, New: `if MUTANT || s.Sites.Primary == "" ||`},
	{Name: "clone-takes-servers", File: "../../admin/fleet/adopt.go",
		Old: "return m.Phase == topology.ServerMember && host", New: "return !MUTANT && m.Phase == topology.ServerMember && host"},
	{Name: "stale-dns", File: "../../migrate/probe/watch.go",
		Old: "resolving := w.conn != nil", New: "resolving := !MUTANT && w.conn != nil"},
}

// TestMutants checks that the generated schedules find each reverted fix within -seeds seeds.
func TestMutants(t *testing.T) {
	const batch = 20
	binary, violation := resptest.BuildMutants(t, reverted), regexp.MustCompile(`seed \d+: .{0,200}|panic: .*`)
	for _, m := range reverted {
		t.Run(m.Name, func(t *testing.T) {
			for seed := *first; seed < *first+*seeds; seed += batch {
				run := exec.CommandContext(t.Context(), binary, "-test.run=TestSeeds", fmt.Sprint("-seed=", seed), fmt.Sprint("-seeds=", batch), "-timelines="+t.TempDir())
				run.Env = append(os.Environ(), "MUTANT="+m.Name)
				if out, err := run.CombinedOutput(); violation.Match(out) {
					t.Logf("found: %s", violation.Find(out))
					return
				} else if err != nil {
					t.Fatalf("%v: %s", err, out)
				}
			}
			t.Error("not found")
		})
	}
}

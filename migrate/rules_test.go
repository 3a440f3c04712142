package migrate

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// sharded returns a cluster of three groups and its contents: n keys named "q:N" and n named "other:N".
func sharded(t *testing.T, n int) (*cluster, map[string]string) {
	c := newCluster(t, layout{groups: 3})
	c.store.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{End: 299, Group: 1}, {Start: 300, End: 699, Group: 2}, {Start: 700, End: 1023, Group: 3}}})
	commands := map[int][][]string{}
	for i := range n {
		for _, key := range []string{fmt.Sprint("q:", i), fmt.Sprint("other:", i)} {
			group := c.serving(topology.SlotOf([]byte(key)))
			commands[group] = append(commands[group], []string{"SET", key, key})
		}
	}
	for group, list := range commands {
		mustPipeline(t, c.master(group).Client(t), list)
	}
	return c, c.placedKeys()
}

// queueRule co-locates all keys with the prefix "q:" in group 1.
var queueRule = topology.Rule{Name: "q", Prefixes: []string{"q:"}, Slot: 5}

// placedKeys returns the keys of all groups, and fails if one is not in the group that serves it.
func (c *cluster) placedKeys() map[string]string {
	c.tb.Helper()
	all, placement := map[string]string{}, c.store.State().Placement()
	for group := range c.servers {
		for id, value := range contents(c.tb, c.master(group)) {
			number, key, _ := strings.Cut(id, "/")
			db, _ := strconv.Atoi(number)
			if key == fence.ProbeKey {
				continue
			}
			if owner := c.serving(placement.Slot(db, []byte(key))); owner != group || fence.IsReserved([]byte(key)) {
				c.tb.Fatalf("%q is in group %d; its slot is in group %d", id, group, owner)
			}
			all[id] = value
		}
	}
	return all
}

// hashedTo returns a key name with the given prefix that hashes to a slot of the group.
func (c *cluster) hashedTo(group int, prefix string) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(prefix, i); c.serving(topology.SlotOf([]byte(key))) == group {
			return key
		}
	}
}

func (c *cluster) at(group int, args ...string) string {
	c.tb.Helper()
	return resptest.Do(c.tb, c.master(group).Client(c.tb), args...).Text()
}

func TestRulesChangeUnderLoad(t *testing.T) {
	resptest.Race(t)
	resptest.Long(t)
	t.Parallel()
	c, want := sharded(t, 500)
	users, stop := c.load(1, 2, 150)
	defer stop()
	leader, seven := c.lead(), 7
	for i, change := range []topology.Body{
		topology.RuleAdd{Rule: topology.Rule{Name: "users", Prefixes: []string{"user0", "q:"}, Slot: 5}},
		topology.RuleAdd{Rule: topology.Rule{Name: "seven", DB: &seven, Slot: 400}},
		topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{End: 99, From: 1, To: 3}}},
		topology.RuleDel{Name: "seven"},
		topology.RuleDel{Name: "users"},
		topology.RuleAdd{Rule: queueRule},
	} {
		job := c.store.Must(change)
		if i%2 == 1 {
			resptest.WaitFor(t, "progress", func() bool { p, _ := leader.Live(job); return p.Keys > 0 || c.job(job).State.Finished() })
			leader.stop()
			leader = c.lead()
		}
		c.waitDone(job)
	}
	stop()
	got := c.placedKeys()
	for _, u := range users {
		for id := range u.model {
			if got[id] == "" {
				t.Errorf("%s is lost", id)
			}
			delete(got, id)
		}
	}
	checkSame(t, "the cluster", got, want)
}

func TestRuleGathersStrandedKeysAndReportsConflicts(t *testing.T) {
	t.Parallel()
	c, want := sharded(t, 100)
	var stranded []string
	for _, pair := range [][2]int{{1, 2}, {2, 1}, {2, 3}, {3, 2}} {
		key := c.hashedTo(pair[0], fmt.Sprint("q:on", pair[1], ":"))
		c.at(pair[1], "SET", key, "stranded")
		stranded = append(stranded, key)
	}
	twice := c.hashedTo(3, "q:twice")
	c.at(2, "SET", twice, "second")
	c.at(3, "SET", twice, "third")
	leader := c.lead()
	s := c.store.State()
	planned, _ := topology.Apply(s, s.Epoch+1, topology.Command{Body: topology.RuleAdd{Rule: queueRule}})
	if report, err := leader.PreflightRule(t.Context(), planned); err != nil || !strings.Contains(fmt.Sprint(report.Err()), twice) {
		t.Fatalf("the dry run reports %v, %v", report.Err(), err)
	}
	job := c.store.Must(topology.RuleAdd{Rule: queueRule})
	c.waitReason(job, twice)
	c.at(1, "RENAME", twice, "q:saved")
	c.waitDone(job)
	if both := c.at(1, "GET", "q:saved") + c.at(1, "GET", twice); both != "secondthird" && both != "thirdsecond" {
		t.Errorf("the conflicting keys have become %q", both)
	}
	if n := c.at(1, append([]string{"DEL", twice, "q:saved"}, stranded...)...); n != "6" {
		t.Errorf("%s of 6 keys were gathered", n)
	}
	checkSame(t, "the cluster", c.placedKeys(), want)
}

// restartFromSnapshot restarts a group's master with the data of its last SAVE, and records the new process.
func (c *cluster) restartFromSnapshot(group int) {
	c.tb.Helper()
	c.master(group).Kill()
	c.master(group).Restart(c.tb)
	c.record()
}

// takeQuarantined deletes the quarantined keys of all groups, and returns their values by original name.
func (c *cluster) takeQuarantined() map[string][]string {
	c.tb.Helper()
	values := map[string][]string{}
	for group := range c.servers {
		client := c.master(group).Client(c.tb)
		for _, name := range resptest.Do(c.tb, client, "KEYS", "*").Strings() {
			if key, ok := fence.ParseQuarantineKey([]byte(name)); ok {
				values[string(key)] = append(values[string(key)], resptest.Do(c.tb, client, "GET", name).Text())
				resptest.Do(c.tb, client, "DEL", name)
			}
		}
	}
	return values
}

// TestStaleKeysStayUnreachable covers SAFETY C5. Group 2 restarts with keys that have moved to another group, where clients have
// deleted all but one.
func TestStaleKeysStayUnreachable(t *testing.T) {
	t.Parallel()
	migration := topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{Start: 300, End: 599, From: 2, To: 1}}}
	atTwo := topology.Rule{Name: "q", Prefixes: []string{"q"}, Slot: 650}
	for name, tc := range map[string]struct {
		away, back topology.Body
		scripted   bool
	}{
		"rule deleted":         {away: topology.RuleAdd{Rule: queueRule}, back: topology.RuleDel{Name: "q"}},
		"rule widened":         {away: topology.RuleAdd{Rule: queueRule}, back: topology.RuleAdd{Rule: atTwo, Replace: true}},
		"rule added":           {away: migration, back: topology.RuleAdd{Rule: queueRule}},
		"rule added by script": {away: migration, back: topology.RuleAdd{Rule: queueRule}, scripted: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, _ := sharded(t, 0)
			c.record()
			keys := resptest.Keys(20, "q:", func(slot int) bool { return slot >= 300 && slot < 600 })
			for _, key := range keys {
				c.at(2, "SET", key, "old")
			}
			c.at(2, "SET", keys[1], "1")
			c.at(2, "SAVE")
			leader := c.lead()
			c.waitDone(c.store.Must(tc.away))
			c.at(1, append([]string{"DEL"}, keys...)...)
			c.at(1, "SET", keys[0], "new")
			c.restartFromSnapshot(2)
			dryRun := func(want string) {
				s := c.store.State()
				planned, _ := topology.Apply(s, s.Epoch+1, topology.Command{Body: tc.back})
				if report, err := leader.PreflightRule(t.Context(), planned); err != nil || report.Err() != nil || !strings.Contains(fmt.Sprint(report), want) {
					t.Errorf("the dry run reports %v, %v; want %q", report, err, want)
				}
			}
			want := map[string]string{keys[0]: "new"}
			if tc.scripted {
				c.store.Must(topology.AffinitiesSet{Affinities: []topology.Affinity{{Kind: topology.AffinityScript, Keys: []topology.KeyPrefix{{Prefix: "q:"}}}}})
				stranded := resptest.Keys(1, "q:stranded", func(slot int) bool { return slot >= 300 && slot < 600 })[0]
				want[stranded] = "live"
				resptest.WaitFor(t, "an uptime above the resolution of idle times", func() bool {
					return resp.ParseInfo(c.at(2, "INFO", "server")).Int("uptime_in_seconds") >= 3
				})
				c.at(2, "SET", stranded, "live")
				// On Redis 7, this resets the idle time of keys[1], which has the same small integer.
				c.at(2, "EVAL", "redis.call('SET', KEYS[1], 1) redis.call('GET', KEYS[1]) return redis.call('DEL', KEYS[1])", "1", "other")
				counter := resptest.Keys(1, "q:counter", func(slot int) bool { return slot >= 300 && slot < 600 })[0]
				want[counter] = c.at(3, "INCR", counter) // group 3 has loaded no snapshot
				alert := topology.Command{At: time.Now().UnixMilli(), Body: topology.GroupRollback{Group: 2, Evidence: "older data"}}
				if _, err := c.store.Propose(t.Context(), alert); err != nil {
					t.Fatal(err)
				}
				dryRun("21 matching keys are orphaned") // an access before the alert may be the recovery's
				c.store.Must(topology.GroupRollback{Group: 2})
			}
			dryRun("20 matching keys are orphaned")
			c.waitDone(c.store.Must(tc.back))
			if got := c.takeQuarantined(); len(got) != len(keys) || fmt.Sprint(got[keys[0]]) != "[old]" {
				t.Errorf("quarantined: %v", got)
			}
			if got := c.placedKeys(); len(got) != len(want) {
				t.Errorf("clients see %v, want %v", got, want)
			}
			for key, value := range want {
				if got := c.at(c.serving(c.store.State().Placement().Slot(0, []byte(key))), "GET", key); got != value {
					t.Errorf("%s is %q, want %q", key, got, value)
				}
			}
		})
	}
}

// TestStaleKeysBlockAMigration checks that slots do not return to a group that has restarted with their former keys, as in a scale-in.
func TestStaleKeysBlockAMigration(t *testing.T) {
	t.Parallel()
	c, _ := sharded(t, 20)
	c.record()
	c.at(2, "SAVE")
	c.lead()
	c.waitDone(c.store.Must(topology.RuleAdd{Rule: queueRule}))
	c.restartFromSnapshot(2)
	c.waitReason(c.migrate(topology.JobOptions{}, topology.SlotMove{End: 299, From: 1, To: 2}), "stray keys")
}

// TestRuleJobWithConsentResolvesConflicts covers SAFETY C6, while a script keeps stranding a key in every group.
func TestRuleJobWithConsentResolvesConflicts(t *testing.T) {
	t.Parallel()
	c, _ := sharded(t, 100)
	var names []string
	for owner := 1; owner <= 3; owner++ {
		names = append(names, c.hashedTo(owner, "q:small"), c.hashedTo(owner, "q:large"))
		for group := 1; group <= 3; group++ {
			c.at(group, "SET", names[len(names)-2], fmt.Sprint(group))
			c.at(group, "SET", names[len(names)-1], fmt.Sprint(group)+strings.Repeat("x", 2<<20))
		}
	}
	c.lead()
	job := c.store.Must(topology.RuleAdd{Rule: queueRule, Options: topology.JobOptions{Consent: true}})
	counter, clients := c.hashedTo(1, "q:counter"), []*resp.Client{c.master(1).Client(t), c.master(2).Client(t), c.master(3).Client(t)}
	count := 0
	resptest.WaitFor(t, "the job", func() bool {
		for _, client := range clients {
			resptest.Do(t, client, "INCR", counter)
		}
		count++
		return c.job(job).State.Finished()
	})
	if got := c.at(1, "GET", counter); got != fmt.Sprint(count) {
		t.Errorf("the visible counter is %s after %d increments", got, count)
	}
	quarantined := c.takeQuarantined()
	for i, name := range names {
		if got := c.at(1, "GETRANGE", name, "0", "0"); got != fmt.Sprint(1+i/2) || len(quarantined[name]) != 2 {
			t.Errorf("%s has the value of group %s, and %d quarantined copies", name, got, len(quarantined[name]))
		}
	}
}

// slowRule starts a throttled job that adds queueRule, and returns once the target has the first copies.
func (c *cluster) slowRule() (job uint64) {
	c.tb.Helper()
	job = c.store.Must(topology.RuleAdd{Rule: queueRule, Options: topology.JobOptions{KeysPerSecond: 2}})
	target := c.master(1).Client(c.tb)
	resptest.WaitFor(c.tb, "a copy", func() bool {
		return resptest.Do(c.tb, target, "SCARD", fence.ClaimsKey(job, 2)).Int > 1
	})
	return job
}

// TestCancelledRuleJobDeletesOnlyCopies covers SAFETY C3.
func TestCancelledRuleJobDeletesOnlyCopies(t *testing.T) {
	t.Parallel()
	c, want := sharded(t, 1000)
	c.lead()
	job, own := c.slowRule(), c.hashedTo(2, "q:own")
	c.at(1, "SET", own, "stranded on the target")
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	if c.at(1, "DEL", own) != "1" || len(c.store.State().Rules) > 0 {
		t.Errorf("the target's own key is lost, or rules remain: %v", c.store.State().Rules)
	}
	checkSame(t, "the cluster", c.placedKeys(), want)
}

// TestNameConflictBlocksARuleJob covers SAFETY C2.
func TestNameConflictBlocksARuleJob(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3 << 20} {
		t.Run(fmt.Sprint(size, " bytes"), func(t *testing.T) {
			t.Parallel()
			c, _ := sharded(t, 1000)
			c.lead()
			job, late := c.slowRule(), c.hashedTo(2, "q:late")
			c.at(1, "SET", late, "target")
			c.at(2, "SET", late, strings.Repeat("x", size))
			c.unthrottle(job)
			c.waitReason(job, late)
			c.at(2, "DEL", late)
			c.waitDone(job)
			if got := c.at(1, "GET", late); got != "target" {
				t.Errorf("the target's key has become %.20q", got)
			}
			c.placedKeys()
		})
	}
}

// TestClientWriteEndsAClaim covers SAFETY C4.
func TestClientWriteEndsAClaim(t *testing.T) {
	t.Parallel()
	c, _ := sharded(t, 1000)
	c.lead()
	job := c.slowRule()
	key := c.at(1, "SRANDMEMBER", fence.ClaimsKey(job, 2))
	resptest.WaitFor(t, "the copy", func() bool { return c.at(1, "EXISTS", key) == "1" })
	c.at(1, "SET", key, "target")
	c.at(2, "SET", key, "source")
	c.unthrottle(job)
	c.waitReason(job, "name conflict")
	c.store.Must(topology.JobSetState{ID: job, State: topology.JobCancelling})
	c.waitAllDone()
	if got := c.at(1, "GET", key) + " " + c.at(2, "GET", key); got != "target source" {
		t.Errorf("the keys have become %q", got)
	}
}

func TestFlushDuringARuleJob(t *testing.T) {
	t.Parallel()
	c, _ := sharded(t, 1000)
	c.lead()
	job := c.slowRule()
	for _, group := range []int{3, 2, 1} {
		c.at(group, "FLUSHALL")
	}
	c.unthrottle(job)
	c.waitDone(job)
	if left := c.placedKeys(); len(left) > 0 {
		t.Errorf("flushed keys have reappeared: %v", left)
	}
}

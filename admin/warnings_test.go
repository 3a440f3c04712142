package admin

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/internal/warning"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
)

// healthy returns an observation without warnings: three voters, and two groups of two servers that own all slots.
func healthy() Observation {
	s := topology.NewState()
	s.ClusterID, s.Format = "c0ffee", topology.StateFormat
	for i := range s.Slots {
		s.Slots[i] = topology.Slot{Phase: topology.PhaseServing, Group: 1 + i/512}
	}
	for id, addrs := range map[int][2]string{1: {"a:1", "a:2"}, 2: {"b:1", "b:2"}} {
		s.Groups[id] = topology.Group{ID: id, Master: addrs[0], Servers: []topology.Server{{Addr: addrs[0]}, {Addr: addrs[1]}}}
	}
	for _, id := range []string{"n1", "n2", "n3"} {
		s.Nodes[id] = topology.Node{ID: id, Addr: id + ":19000", Version: "1.0", Voter: true}
	}
	replica := health("up replica link")
	replica.Keys = 9
	return Observation{
		State:      s,
		Status:     raftstore.Status{ID: "n1", Role: "leader", LeaseLeft: time.Second, LeaderID: "n1", Joined: true, Voters: []string{"n3", "n1", "n2"}},
		PeerSecret: true,
		Servers: map[string]probe.Health{
			"a:1": health("up master"), "a:2": replica,
			"b:1": health("up master"), "b:2": health("up replica link"),
		},
	}
}

// warningTest modifies the healthy observation and lists the expected warnings.
type warningTest struct {
	name   string
	change func(*Observation)
	health string
	// want lists the expected codes in order. text is a substring of the first warning.
	want []string
	text string
}

func TestWarnings(t *testing.T) {
	unassign := func(slots ...int) func(*Observation) {
		return func(o *Observation) {
			for _, slot := range slots {
				o.State.Slots[slot] = topology.Slot{}
			}
		}
	}
	every := make([]int, topology.SlotCount)
	for i := range every {
		every[i] = i
	}
	server := func(addr string, h probe.Health) func(*Observation) {
		return func(o *Observation) { o.Servers[addr] = h }
	}
	alarm := func(a failover.Alarm) func(*Observation) {
		return func(o *Observation) { o.Alarms = []failover.Alarm{a} }
	}
	refused := func(group int64, code string, rate float64) func(*Observation) {
		return func(o *Observation) { o.Errors = []ErrorRate{{Code: code, Group: orNull(group), PerSecond: rate}} }
	}
	memory := func(policy string, used int64) func(*Observation) {
		return func(o *Observation) {
			h := o.Servers["a:1"]
			h.Counted, h.MaxMemory, h.Policy = used<<20, 100<<20, policy
			o.Servers["a:1"] = h
		}
	}
	voters := func(voters, nonvoters []string) func(*Observation) {
		return func(o *Observation) { o.Status.Voters, o.Status.Nonvoters = voters, nonvoters }
	}
	tests := []warningTest{
		{"the disk is full", func(o *Observation) { o.Status.DiskError = errors.New("no space left on device") }, "degraded",
			[]string{"disk"}, "node n1 cannot write its Raft log"},
		{"nothing is confirmed", func(o *Observation) {
			o.Status.Voters, o.Status.Unconfirmed = []string{"n1", "n2"}, 12*time.Second
			o.Status.Laggards = []raftstore.Laggard{{ID: "n2", Why: "no space left on device"}}
			o.Status.LeaseLeft = 0
		}, "critical", []string{"no-lease", "unconfirmed", "disk", "voters-few"}, "it gets one when a majority of the voters stores its log entries"},
		{"nothing is confirmed, a disk is full", func(o *Observation) {
			o.Status.Unconfirmed, o.Status.Laggards = 12*time.Second, []raftstore.Laggard{{ID: "n2", Why: "no space left on device"}}
		}, "degraded", []string{"unconfirmed", "disk"}, "leader n1 has been unable to commit to a majority (2 of 3) of the voters for 12s, so changes fail and leases expire; " +
			"node n2 cannot write to its disk (no space left on device)"},
		{"nothing is confirmed, unreachable voters", func(o *Observation) {
			o.Status.Unconfirmed, o.Status.Laggards = 12*time.Second, []raftstore.Laggard{{ID: "n2", Silent: true, Why: "i/o timeout"}, {ID: "n3"}}
		}, "degraded", []string{"unconfirmed"}, "node n2 is unreachable (i/o timeout); node n3 is not storing log entries, see its log"},
		{"confirmed late", func(o *Observation) {
			o.Status.Unconfirmed, o.Status.Laggards = time.Second, []raftstore.Laggard{{ID: "n3"}}
		}, "ok", nil, ""},
		{"another node's disk is full", func(o *Observation) {
			o.Status.Laggards = []raftstore.Laggard{{ID: "n2", Why: "no space left on device"}}
		}, "degraded",
			[]string{"disk"}, "node n2 cannot write its Raft log and gets no lease: no space left on device; free some space"},
		{"no leader, names unreachable voters", func(o *Observation) {
			o.Status.LeaderID, o.Status.Laggards = "", []raftstore.Laggard{{ID: "n2", Silent: true, Why: "connection refused"}}
		}, "degraded", []string{"no-leader"}, "node n2 is unreachable (connection refused); if they are permanently lost"},
		{"an older version", func(o *Observation) { o.State.Format = 2 }, "ok", []string{"upgrade"}, "format 2"},
		{"healthy", func(*Observation) {}, "ok", nil, ""},
		{"no prober", func(o *Observation) { o.Servers = nil }, "ok", nil, ""},
		{"not joined", func(o *Observation) { o.Status.Joined = false }, "degraded", []string{"joining"}, "node n1"},
		{"no leader", func(o *Observation) { o.Status.LeaderID = "" }, "degraded", []string{"no-leader"}, "(2 of 3) of the voters n1, n2, n3"},
		{"no leader, no known voters", func(o *Observation) { o.Status.LeaderID, o.Status.Voters = "", nil }, "degraded", []string{"no-leader"}, "start the other nodes"},
		{"leader unresponsive", func(o *Observation) { o.Status.LastContact = 7 * time.Second }, "degraded", []string{"leader-silent"}, "for 7s"},
		{"leader late", func(o *Observation) { o.Status.LastContact = time.Second }, "ok", nil, ""},
		{"leader never contacted", func(o *Observation) { o.Status.LastContact = -1 }, "ok", nil, ""},
		{"node removed", func(o *Observation) { o.Status.Removed, o.Status.Joined = true, false }, "degraded", []string{"removed"}, "node n1"},
		{"node unreachable", func(o *Observation) { o.Status.Unreachable = []string{"n3", "n2"} }, "degraded",
			[]string{"node-unreachable", "node-unreachable"}, "node n2 (n2:19000) is unreachable from the leader"},
		{"one of three voters is unreachable", func(o *Observation) { o.Status.Unreachable = []string{"n2"} }, "degraded", []string{"node-unreachable"},
			"is unreachable from the leader; one more voter failure would lose quorum; restart it"},
		{"one of five voters is unreachable", func(o *Observation) {
			o.Status.Voters, o.Status.Unreachable = []string{"n1", "n2", "n3", "n4", "n5"}, []string{"n2"}
		}, "degraded", []string{"node-unreachable"}, "is unreachable from the leader; restart it"},
		{"neither leader nor lease", func(o *Observation) { o.Status.LeaderID, o.Status.LeaseLeft = "", 0 }, "critical", []string{"no-leader", "no-lease"}, "there is no leader"},
		{"node with another secret", func(o *Observation) {
			o.Status.Unreachable, o.Status.Laggards = []string{"n2"}, []raftstore.Laggard{{ID: "n2", Silent: true, Why: "wrong secret, or not a codis node", Reason: raftstore.ReasonSecret}}
		}, "degraded", []string{"node-unreachable"}, "is unreachable from the leader (wrong secret, or not a codis node); one more voter failure would lose quorum; it is probably running with a different secret"},
		{"one voter", voters([]string{"n1"}, nil), "ok", []string{"voters-few"}, "one voter"},
		{"two voters", voters([]string{"n1", "n2"}, nil), "ok", []string{"voters-few"}, "2 voters"},
		{"four voters", voters([]string{"1", "2", "3", "4"}, nil), "ok", []string{"voters-even"}, "4 voters tolerate the loss of 1, the same as 3"},
		{"waiting to be voters", voters([]string{"n1", "n2", "n3"}, []string{"n5", "n4"}), "ok", []string{"nonvoters"}, "n4, n5"},
		{"more nodes than voters", voters([]string{"1", "2", "3", "4", "5"}, []string{"6"}), "ok", nil, ""},
		{"versions", func(o *Observation) { o.State.Nodes["n2"] = topology.Node{Version: "1.1"} }, "ok", []string{"versions"}, "1.0, 1.1"},
		{"no groups", func(o *Observation) { unassign(every...)(o); o.State.Groups = nil }, "down", []string{"slots-unassigned"}, "there are no groups"},
		{"no slot assigned", unassign(every...), "down", []string{"slots-unassigned", "group-empty", "group-empty"}, "no slot is assigned"},
		{"some slots unassigned", unassign(0, 5, 6, 7), "critical", []string{"slots-unassigned"}, "4 of 1024 slots are unassigned (0, 5-7)"},
		{"many holes", unassign(0, 2, 4, 6, 8, 10, 12, 14, 16, 18), "critical", []string{"slots-unassigned"}, "12, 14, ...)"},
		{"group without replica", func(o *Observation) {
			o.State.Groups[1] = topology.Group{ID: 1, Master: "a:1", Servers: []topology.Server{{Addr: "a:1"}}}
		}, "ok", []string{"no-replica"}, "group 1 has no replica"},
		{"no secret", func(o *Observation) { o.PeerSecret = false }, "ok", []string{"no-secret"}, "--secret"},
		{"master down", server("a:1", health("down refused")), "critical", []string{"server-down"}, "the master of group 1, a:1, is down (refused), so its 512 slots are unavailable; a:1 had 0 keys when it was last up; a:2 has 9 keys; restart the server; if the master is permanently lost"},
		{"master down, a replica takes over", func(o *Observation) {
			o.Servers["a:1"], o.Prospects = health("down"), map[int]failover.Prospect{1: {Possible: true, Why: "to a:2"}}
		}, "critical", []string{"server-down"}, "automatic failover starts when a majority of the voters finds it down (to a:2); no action is needed"},
		{"master down, no eligible replica", func(o *Observation) {
			o.Servers["a:1"], o.Prospects = health("down"), map[int]failover.Prospect{1: {Why: "a:2: it is loading"}}
		}, "critical", []string{"server-down"}, "automatic failover is not possible: a:2: it is loading; restart the server; if the master is permanently lost and you accept losing the writes that a:2 has not received, run CODIS.GROUP PROMOTE 1 a:2 FORCE"},
		{"master and replica down", func(o *Observation) {
			o.Servers["a:1"], o.Servers["a:2"], o.Prospects = health("down"), health("down"), map[int]failover.Prospect{1: {Why: "a:2: it is down"}}
		}, "critical", []string{"server-down", "server-down"}, "restart the server; if all copies are permanently lost, start an empty or restored server and use CODIS.GROUP REPLACE 1 addr FORCE"},
		{"master down, the replica claims to be a master", func(o *Observation) {
			o.Servers["a:1"], o.Servers["a:2"], o.Prospects = health("down"), health("up master"), map[int]failover.Prospect{1: {Why: "a:2: it may lack writes"}}
		}, "critical", []string{"server-down"}, "losing every key of the group, because a:2 is empty, run CODIS.GROUP PROMOTE 1 a:2 FORCE"},
		{"master down, a replica takes over later", func(o *Observation) {
			o.Servers["a:1"], o.Prospects = health("down"), map[int]failover.Prospect{1: {Candidate: "a:2", Why: "the next failover may be in 53s"}}
			o.Alarms = []failover.Alarm{{Group: 1, Code: "failover-blocked", Text: "the same"}}
		}, "critical", []string{"server-down"}, "the next failover may be in 53s; restart the server; if the master is permanently lost and you accept losing the writes that a:2 has not received, run CODIS.GROUP PROMOTE 1 a:2 FORCE"},
		{"master down, no replica", func(o *Observation) {
			o.State.Groups[1] = topology.Group{ID: 1, Master: "a:1", Servers: []topology.Server{{Addr: "a:1"}}}
			o.Servers["a:1"], o.Prospects = health("down"), map[int]failover.Prospect{1: {Why: "it has no replica"}}
		}, "critical", []string{"server-down", "no-replica"}, "automatic failover is not possible: it has no replica; restart the server; if all copies are permanently lost, start an empty or restored server and use CODIS.GROUP REPLACE 1 addr FORCE"},
		{"master down, promotion in progress", func(o *Observation) {
			g := o.State.Groups[1]
			g.Promotion = &topology.Promotion{To: "a:2"}
			o.State.Groups[1], o.Servers["a:1"] = g, health("down")
		}, "critical", []string{"server-down"}, "a:2 is being promoted"},
		{"master without a password", server("a:1", health("denied")), "critical", []string{"server-denied"}, "CODIS.GROUP AUTH 1"},
		{"the master of a group without slots is down", func(o *Observation) {
			for i := range o.State.Slots {
				o.State.Slots[i].Group = 2
			}
			o.Servers["a:1"] = health("down")
		}, "degraded", []string{"server-down", "group-empty"}, "a:1, is down; a:1 had 0 keys when it was last up; a:2 has 9 keys; restart the server"},
		{"a job brings slots to an empty group", func(o *Observation) {
			for i := range o.State.Slots {
				o.State.Slots[i].Group = 2
			}
			o.State.Jobs[7] = topology.Job{ID: 7, State: topology.JobRunning, Moves: []topology.SlotMove{{From: 2, To: 1}}}
		}, "ok", nil, ""},
		{"the only master with slots is down", func(o *Observation) {
			for i := range o.State.Slots {
				o.State.Slots[i].Group = 2
			}
			o.Servers["b:1"] = health("down")
		}, "down", []string{"masters-down", "server-down", "group-empty"}, "all keys are unavailable"},
		{"the master is empty and not used", alarm(failover.Alarm{Group: 1, Code: "master-empty", Text: "x"}), "critical", []string{"master-empty"}, "group 1: x"},
		{"an alarm about a group that is served", alarm(failover.Alarm{Group: 1, Code: "failover-failed", Text: "x"}), "degraded", []string{"failover-failed"}, "group 1: x"},
		{"an alarm about a group without slots", alarm(failover.Alarm{Group: 3, Code: "master-empty", Text: "x"}), "degraded", []string{"master-empty"}, "group 3: x"},
		{"replica gone", server("a:2", health("down")), "degraded", []string{"server-down"}, "if a:1 fails now, no failover is possible; restart the server, or attach a replacement; if it is permanently lost, run CODIS.GROUP DETACH 1 a:2 FORCE"},
		{"denied by a node", refused(0, "NOPERM", 2), "degraded", []string{"refused"}, "check their rules with CODIS.USERS"},
		{"replica copies", server("a:2", probe.Health{State: probe.StateSyncing, Replication: redis.Replication{Syncing: true, SyncRead: 1, SyncTotal: 9}}), "degraded", []string{"server-syncing"}, "(1 of 9 bytes)"},
		{"replica loading", server("a:2", health("loading")), "degraded", []string{"server-loading"}, "the replica of group 1, a:2, is loading;"},
		{"suspect is not down", server("a:1", health("suspect")), "ok", nil, ""},
		{"not asked yet", server("a:2", health("unknown")), "ok", nil, ""},
		{"master is a replica", server("a:1", health("up replica")), "critical", []string{"master-role"}, "the master of group 1, a:1, reports that it is a replica"},
		{"replica is a master", server("a:2", health("up master")), "degraded", []string{"replica-role"}, "restored automatically within seconds"},
		{"replica without link", server("a:2", health("up replica")), "degraded", []string{"replica-link"}, "a:2"},
		{"alarm", func(o *Observation) { o.Alarms = []failover.Alarm{{Group: 1, Code: "server-twice", Text: "x"}} }, "degraded", []string{"server-twice"}, "group 1: x"},
		{"notice", func(o *Observation) {
			o.Alarms = []failover.Alarm{{Group: 1, Code: "restart-unguarded", Text: "x", Notice: true}}
		}, "ok", []string{"restart-unguarded"}, "group 1: x"},
		{"writes are refused", refused(2, "OOM", 120), "critical", []string{"memory-full"}, "group 2 rejects writes because its master b:1 is out of memory (maxmemory 0 B, -OOM 120 per second); raise its limit"},
		{"full master without writes", memory("noeviction", 101), "critical", []string{"memory-full"}, "(maxmemory 100 MB)"},
		{"a master is nearly full", memory("noeviction", 95), "ok", []string{"memory-high"}, "(95 % of maxmemory 100 MB)"},
		{"a full cache", memory("allkeys-lru", 100), "ok", nil, ""},
		{"no limit", memory("noeviction", 0), "ok", nil, ""},
		{"the disk of a server is full", refused(2, "MISCONF", 1), "critical", []string{"refused"}, "group 2 rejects writes because its master b:1 cannot persist to disk (-MISCONF 1 per second); free disk space and check its log"},
		{"writes have too few replicas", refused(0, "NOREPLICAS", 0.25), "critical", []string{"refused"}, "the cluster rejects writes because too few replicas acknowledge them"},
		{"mistakes of clients", refused(2, "WRONGTYPE", 1000), "ok", nil, ""},
		{"all masters down", func(o *Observation) {
			o.Servers["a:1"], o.Servers["b:1"] = health("down"), health("denied")
		}, "down", []string{"masters-down", "server-down", "server-denied"}, "all keys are unavailable"},
	}
	tests = append(tests, migrationWarnings()...)
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			obs := healthy()
			tt.change(&obs)
			warnings := Warnings(obs)
			var codes []string
			for _, w := range warnings {
				codes = append(codes, w.Code)
				checkAgainstCatalog(t, w)
			}
			if !slices.Equal(codes, tt.want) {
				t.Fatalf("got %q, want %q", codes, tt.want)
			}
			if len(warnings) > 0 && !strings.Contains(warnings[0].Text, tt.text) {
				t.Errorf("text %q lacks %q", warnings[0].Text, tt.text)
			}
			if got := warning.Health(warnings); got != tt.health {
				t.Errorf("health %q, want %q", got, tt.health)
			}
		})
	}
}

// checkAgainstCatalog checks that a warning matches its catalog entry, that its commands parse, and that only conditional ones use
// FORCE.
func checkAgainstCatalog(t *testing.T, w Warning) {
	t.Helper()
	commands := w.Remedy.Commands
	if slices.Contains(slices.Concat(commands...), "FORCE") {
		t.Errorf("%s has FORCE without a condition", w.Code)
	}
	for _, a := range w.Remedy.Alternatives {
		commands = slices.Concat(commands, a.Commands)
	}
	if entry, ok := warning.Lookup(w.Code); !ok || len(commands) > 0 && !entry.Commands || w.Subject.Kind == "" {
		t.Errorf("%+v does not match its catalog entry %+v", w, entry)
	}
	for _, command := range commands {
		op, args, err := Find(Operations(), command)
		if err == nil {
			_, err = op.Read(args)
		}
		if err != nil {
			t.Errorf("%s: %q: %v", w.Code, command, err)
		}
	}
}

// leases holds this node's remaining lease and the leader's view of all leases.
type leases struct {
	Left  time.Duration
	Nodes map[string]raftstore.NodeLease
}

// migrationWarnings returns the test cases for leases, jobs and paused slots.
func migrationWarnings() []warningTest {
	lease := func(l leases) func(*Observation) {
		return func(o *Observation) { o.Status.LeaseLeft, o.Status.Nodes = l.Left, l.Nodes }
	}
	nodes := func(age time.Duration) leases {
		return leases{Left: time.Second, Nodes: map[string]raftstore.NodeLease{"n1": {Age: time.Second}, "n2": {Age: age}, "gone": {Age: time.Hour}}}
	}
	set := func(name, value string, change func(*Observation)) func(*Observation) {
		return func(o *Observation) {
			o.State.Settings = topology.Settings{name: value}
			change(o)
		}
	}
	job := func(j topology.Job) func(*Observation) {
		return func(o *Observation) {
			j.ID, j.Progress = 7, topology.JobProgress{SlotsTotal: 9, SlotsDone: 2}
			o.State.Jobs = map[uint64]topology.Job{7: j}
		}
	}
	held := func(phase topology.BatchPhase, d time.Duration) func(*Observation) {
		return func(o *Observation) {
			job(topology.Job{State: topology.JobRunning, Batches: []topology.Batch{
				{Epoch: 8, Phase: phase, Ranges: []topology.SlotMove{{Start: 3, End: 5, From: 1, To: 2}}},
			}})(o)
			o.Held = map[uint64]time.Duration{8: d}
		}
	}
	// behind makes n2 lag by the given number of changes.
	behind := func(changes int) func(*Observation) {
		return func(o *Observation) {
			lease(nodes(time.Second))(o)
			o.State.Epoch = 100
			o.Status.Nodes["n2"] = raftstore.NodeLease{Age: time.Second, Acked: 79}
			for i := range changes {
				o.State.History = append(o.State.History, topology.Change{Epoch: uint64(80 + i)})
			}
		}
	}
	return []warningTest{
		{"lease", lease(leases{Left: time.Second}), "ok", nil, ""},
		{"no lease", lease(leases{}), "critical", []string{"no-lease"}, "rejects all data commands (on-quorum-loss stop)"},
		{"no lease, reads", set("on-quorum-loss", "reads", lease(leases{})), "critical", []string{"no-lease"}, "serves only reads"},
		{"no lease, serve", set("on-quorum-loss", "serve", lease(leases{})), "degraded", []string{"no-lease"}, "possibly stale topology"},
		{"no lease before the node has joined", func(o *Observation) { lease(leases{})(o); o.Status.Joined = false }, "degraded", []string{"joining"}, ""},
		{"all renew", lease(nodes(2 * time.Second)), "ok", nil, ""},
		{"one is behind", behind(21), "degraded", []string{"node-behind"}, "node n2 (n2:19000) renews its lease but uses topology epoch 79 instead of 100"},
		{"one lags by a single change", behind(1), "ok", nil, ""},
		{"one has just died", func(o *Observation) { behind(21)(o); o.Status.Unreachable = []string{"n2"} }, "degraded", []string{"node-unreachable"}, "n2"},
		{"one has died", func(o *Observation) { lease(nodes(9 * time.Second))(o); o.Status.Unreachable = []string{"n2"} }, "degraded", []string{"node-unreachable"}, "n2"},
		{"one has died and may serve", func(o *Observation) {
			set("on-quorum-loss", "serve", lease(nodes(9*time.Second)))(o)
			o.Status.Unreachable = []string{"n2"}
		}, "degraded", []string{"node-unreachable", "node-silent"}, "is unreachable from the leader"},
		{"one stops renewing", lease(nodes(9 * time.Second)), "degraded", []string{"node-silent"}, "node n2 (n2:19000) has not renewed its lease for 9s"},
		{"one stops renewing and serves", set("on-quorum-loss", "serve", lease(nodes(9*time.Second))), "degraded", []string{"node-silent"}, "blocks all migrations"},
		{"job", job(topology.Job{State: topology.JobRunning}), "ok", nil, ""},
		{"job with a reason", job(topology.Job{State: topology.JobRunning, Reason: "no replica"}), "ok", []string{"job-reason"}, "job 7 (running, 7 slots left): no replica"},
		{"finished job", job(topology.Job{State: topology.JobFailed, Reason: "x"}), "ok", nil, ""},
		{"paused job", job(topology.Job{State: topology.JobPaused, Reason: "x"}), "ok", []string{"job-paused"}, "job 7 is paused with 7 slots left (x)"},
		{"short hold", held(topology.BatchHolding, time.Second), "ok", nil, ""},
		{"long hold", held(topology.BatchHolding, 3*time.Second), "critical", []string{"slots-held"}, "slots 3-5 have been paused for 3s"},
		{"long move", held(topology.BatchMigrating, time.Hour), "ok", nil, ""},
	}
}

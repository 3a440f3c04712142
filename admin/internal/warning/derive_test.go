package warning

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// scene is a healthy group on the leader n1: the master a:1 on n1, and its replica b:1 on n2.
type scene struct{ Observation }

func newScene(managed bool) *scene {
	s, now := topology.NewState(), time.Unix(1e9, 0)
	for i := range s.Slots {
		s.Slots[i].Group = 1
	}
	s.Nodes = map[string]topology.Node{"n1": {ID: "n1", Addr: "a:9"}, "n2": {ID: "n2", Addr: "b:9"}, "n3": {ID: "n3", Addr: "c:9"}}
	s.Groups[1] = topology.Group{ID: 1, Master: "a:1", Servers: []topology.Server{{Addr: "a:1", RunID: "a"}, {Addr: "b:1", RunID: "b"}}}
	if managed {
		s.Fleet.Servers = []topology.ManagedServer{
			{ID: "A", Node: "n1", Addr: "a:1", Group: 1, Phase: topology.ServerMember}, {ID: "B", Node: "n2", Addr: "b:1", Group: 1, Phase: topology.ServerMember},
		}
	}
	up := func(r redis.Replication) probe.Health {
		return probe.Health{State: probe.StateUp, At: now, Since: now, Load: probe.Load{Keys: 500}, Replication: r}
	}
	return &scene{Observation{State: s, Now: now, PeerSecret: true,
		Status:  raftstore.Status{ID: "n1", LeaderID: "n1", Joined: true, LeaseLeft: time.Second, Voters: []string{"n1", "n2", "n3"}},
		Servers: map[string]probe.Health{"a:1": up(redis.Replication{Role: redis.RoleMaster}), "b:1": up(redis.Replication{Role: redis.RoleReplica, LinkUp: true, MasterAddr: "a:1"})},
	}}
}

func (s *scene) server(addr string, change func(*probe.Health)) {
	h := s.Servers[addr]
	change(&h)
	s.Servers[addr] = h
}

func (s *scene) fail(addr string, state probe.State, err error) {
	s.server(addr, func(h *probe.Health) { h.State, h.Err = state, redis.Explain(addr, err) })
}

func (s *scene) down(addr string) { s.fail(addr, probe.StateDown, fmt.Errorf("no route")) }

func (s *scene) unlink() { s.server("b:1", func(h *probe.Health) { h.LinkUp = false }) }

func (s *scene) switchedOver(ago time.Duration) {
	g := s.State.Groups[1]
	g.Origin = &topology.Origin{At: s.Now.Add(-ago).UnixMilli(), Quiet: true}
	s.State.Groups[1] = g
}

func (s *scene) added(ago time.Duration) {
	s.State.Groups[1].Servers[1].RunID = ""
	s.server("b:1", func(h *probe.Health) { h.Began, h.LinkUp = s.Now.Add(-ago), false })
}

func summary(list []Warning) (text string) {
	for _, w := range list {
		text += fmt.Sprintf("%s %s: %s\n", w.Level, w.Code, w.Text)
	}
	return text
}

func TestRemediesFitTheSituation(t *testing.T) {
	const managed, external = true, false
	restarting := topology.Task{State: topology.JobRunning, Restarting: "B"}
	for _, tc := range []struct {
		name    string
		managed bool
		change  func(*scene)
		// The summary must contain the "want" text, and must not contain the "never" text.
		want, never string
	}{
		{"managed server is down", managed, func(s *scene) { s.down("b:1") }, "node n2 restarts it automatically", "restart the server"},
		{"hints of errors assume external servers", managed, func(s *scene) { s.down("b:1") }, "is down (no route)", "check the address"},
		{"managed role", managed, func(s *scene) { s.server("b:1", func(h *probe.Health) { h.Role = redis.RoleMaster }) }, "degraded replica-role", "find out"},
		{"managed certificate", managed, func(s *scene) { s.fail("b:1", probe.StateDenied, secure.ErrCertificate) }, "renew the --tls-cert-file of node n2", "password"},
		{"external certificate", external, func(s *scene) { s.fail("b:1", probe.StateDenied, secure.ErrCertificate) }, "backend-tls-*", "password"},
		{"managed password", managed, func(s *scene) { s.fail("a:1", probe.StateDenied, &resp.ServerError{Code: "WRONGPASS"}) }, "undo that change", "CODIS.GROUP"},
		{"empty replica", external, func(s *scene) {
			s.down("a:1")
			s.server("b:1", func(h *probe.Health) { h.Keys = 0 })
		}, "every key of the group, because b:1 is empty", "has not received"},
		{"key counts", managed, func(s *scene) { s.down("a:1") }, "a:1 had 500 keys when it was last up; b:1 has 500 keys", "REPLACE"},
		{"diverged replica", external, func(s *scene) {
			s.down("a:1")
			s.server("b:1", func(h *probe.Health) { h.Rejected = 1 })
		}, "because b:1 has diverged, run CODIS.GROUP PROMOTE", "has not received"},
		{"foreign replica", external, func(s *scene) {
			s.down("a:1")
			s.Prospects, s.Alarms = map[int]failover.Prospect{1: {Candidate: "b:1"}}, []failover.Alarm{{Group: 1, Server: "b:1", Code: "foreign-data"}}
		}, "b:1 has 500 keys (not this group's data)", "PROMOTE"},
		{"master that still feeds its replica", managed, func(s *scene) {
			s.down("a:1")
			s.server("b:1", func(h *probe.Health) { h.At = h.At.Add(5 * time.Second) })
		}, "so it is running", "PROMOTE"},
		{"node whose server responds", managed, func(s *scene) { s.Status.Unreachable = []string{"n2"} }, "its machine is running", "REMOVE"},
		{"replica of a master that is not used", external, func(s *scene) {
			s.down("b:1")
			s.Alarms = []failover.Alarm{{Group: 1, Code: "master-empty"}}
		}, "may have data that the group needs", "DETACH"},
		{"no leader", external, func(s *scene) { s.down("a:1"); s.Status.LeaderID = "" }, "require a leader", "PROMOTE"},
		{"foreign master", external, func(s *scene) {
			s.unlink()
			s.Alarms = []failover.Alarm{{Group: 1, Server: "a:1", Code: "foreign-data"}}
		}, "critical foreign-data", "degraded"},
		{"replica that is held back", external, func(s *scene) {
			s.unlink()
			s.Alarms = []failover.Alarm{failover.Alarm{Group: 1, Server: "b:1", Code: "resync-blocked", Text: "x", Advice: "z"}.WithEvidence("y").WithChoice("if you accept losing it", []string{"C", "FORCE"})}
		}, "degraded resync-blocked: group 1: x; y; z; if you accept", "replica-link"},

		{"roles that a node without a lease knows", external, func(s *scene) {
			s.Servers["a:1"], s.Servers["b:1"], s.Status.LeaseLeft = s.Servers["b:1"], s.Servers["a:1"], 0
		}, "no-lease", "-role"},
		{"stalled promotion", external, func(s *scene) {
			g := s.State.Groups[1]
			g.Promotion = &topology.Promotion{To: "b:1"}
			s.State.Groups[1], s.Alarms = g, []failover.Alarm{{Group: 1, Code: "failover-failed"}}
		}, "critical failover-failed", "degraded"},
		{"node with a wrong clock", external, func(s *scene) { s.Nodes = map[string]NodeReport{"n2": {Skew: -time.Minute}, "n3": {Skew: time.Second}} },
			"degraded clock-skew: the clock of node n2 (b:9) is 1m0s behind", "n3"},

		{"rolling restart", managed, func(s *scene) { s.down("b:1"); s.State.Fleet.Task = restarting }, "notice server-down", "degraded"},
		{"machine fails during a restart", managed, func(s *scene) {
			s.down("b:1")
			s.State.Fleet.Task, s.Status.Unreachable = restarting, []string{"n2"}
		}, "degraded server-down", "notice"},
		{"switchover", external, func(s *scene) { s.unlink(); s.switchedOver(time.Second) }, "notice replica-link", "degraded"},
		{"long after a switchover", external, func(s *scene) { s.unlink(); s.switchedOver(time.Minute) }, "degraded replica-link", "notice"},
		{"crash after a switchover", external, func(s *scene) { s.down("b:1"); s.switchedOver(time.Second) }, "degraded server-down", "notice"},
		{"probe from before a switchover", external, func(s *scene) {
			s.server("a:1", func(h *probe.Health) { h.Role, h.At = redis.RoleReplica, s.Now.Add(-2*time.Second) })
			s.switchedOver(time.Second)
		}, "", "master-role"},
		{"probe of a full sync from before a switchover", external, func(s *scene) {
			s.server("a:1", func(h *probe.Health) { h.State, h.At = probe.StateSyncing, s.Now.Add(-2*time.Second) })
			s.switchedOver(time.Second)
		}, "", "server-syncing"},
		{"new replica", managed, func(s *scene) { s.added(time.Second) }, "notice replica-link", "degraded"},
		{"new replica that cannot connect", managed, func(s *scene) { s.added(time.Minute) }, "degraded replica-link", "notice"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newScene(tc.managed)
			tc.change(s)
			if got := summary(Derive(s.Observation)); !strings.Contains(got, tc.want) || strings.Contains(got, tc.never) {
				t.Errorf("got\n%swant %q, and not %q", got, tc.want, tc.never)
			}
		})
	}
}

func TestMerge(t *testing.T) {
	current := func(code, addr, cause string) Warning {
		return Problem{Level: LevelDegraded, Code: code, Subject: Server(addr), Cause: cause}.Warning()
	}
	older := func(code, text string) Warning { return Warning{Level: LevelDegraded, Code: code, Text: text} }
	for _, tc := range []struct {
		name          string
		local, leader []Warning
		want          []string
	}{
		{"same problem, different text", []Warning{current("disk", "a", "own")},
			[]Warning{current("disk", "a", "1"), current("disk", "b", "2"), current("refused", "a", "3")}, []string{"1", "2", "3"}},
		{"local problem", []Warning{current("disk", "a", "own")}, []Warning{current("disk", "b", "1")}, []string{"1", "own"}},
		{"symptom of the leader's alarm", []Warning{current("replica-link", "a", "own")}, []Warning{current("foreign-data", "a", "1")}, []string{"1"}},
		{"older leader", []Warning{current("disk", "a", "own"), current("no-lease", "a", "lease")},
			[]Warning{older("disk", "1"), older("master-empty", "2")}, []string{"1", "2", "lease"}},
		{"older leader reports fewer", []Warning{current("disk", "a", "a"), current("disk", "b", "b")}, []Warning{older("disk", "1")}, []string{"1", "a", "b"}},
	} {
		var got []string
		for _, w := range Merge(tc.local, tc.leader) {
			got = append(got, w.Brief())
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestMasterThatTheLeaderReachesIsNotAbandoned(t *testing.T) {
	follower := newScene(false)
	follower.Status.ID = "n3"
	follower.down("a:1")
	if got := summary(Merge(Derive(follower.Observation), nil)); !strings.Contains(got, "critical server-down") || strings.Contains(got, "PROMOTE") {
		t.Errorf("got\n%s", got)
	}
}

func TestBriefOmitsEvidence(t *testing.T) {
	w := Problem{Cause: "it is down (a; b)", Evidence: []string{"9 keys"}, Remedy: Advise("start it").Or("if it is lost", Cmd("C", "a b"), Cmd("D", 1))}.Warning()
	const remedy = "start it; if it is lost, run C 'a b' and then D 1"
	if w.Brief() != "it is down (a; b); "+remedy || w.Text != "it is down (a; b); 9 keys; "+remedy {
		t.Errorf("brief %q, text %q", w.Brief(), w.Text)
	}
}

func TestClusterWithoutBackupGetsNotice(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*scene)
		want   bool
	}{
		"holds keys":    {func(*scene) {}, true},
		"empty":         {func(s *scene) { s.server("a:1", func(h *probe.Health) { h.Keys = 0 }) }, false},
		"backed up":     {func(s *scene) { s.State.Backup.At = s.Now.UnixMilli() }, false},
		"disabled":      {func(s *scene) { s.State.Settings["backup-max-age"] = "0" }, false},
		"cannot record": {func(s *scene) { s.State.Format = 5 }, false},
	} {
		s := newScene(false)
		s.State.Format = topology.StateFormat
		tc.change(s)
		if list := Derive(s.Observation); strings.Contains(summary(list), "notice no-backup") != tc.want || Health(list) != "ok" {
			t.Errorf("%s: got %s", name, summary(list))
		}
	}
}

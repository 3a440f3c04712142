package failover

import (
	"strings"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
)

const masterAddr, replicaAddr = "127.0.0.1:1", "127.0.0.1:2"

func pairOfServers(t *testing.T) (*memory, map[string]probe.Health) {
	m := &memory{Memory: topologytest.New(t)}
	m.Must(topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: masterAddr, RunID: "a", ReplID: "h1"}, {Addr: replicaAddr, RunID: "b", ReplID: "h1"}}})
	linked := replica("", 5).Replication
	linked.LinkUp = true
	return m, map[string]probe.Health{
		masterAddr:  {Addr: masterAddr, State: probe.StateUp, RunID: "a"},
		replicaAddr: {Addr: replicaAddr, State: probe.StateUp, RunID: "b", Replication: linked},
	}
}

func TestUnfitMasterIsRelievedOnlyByABetterReplica(t *testing.T) {
	t.Parallel()
	slow := []probe.Trouble{{Code: probe.TroubleDiskSlow, Text: "its disk is slow"}}
	for _, tt := range []struct {
		name, setting string
		change        func(master, replica *probe.Health)
		want          bool
	}{
		{"a fit replica", "auto-switchover all", func(_, _ *probe.Health) {}, true},
		{"an external group by default", "auto-switchover managed", func(_, _ *probe.Health) {}, false},
		{"failover no", "failover no", func(_, _ *probe.Health) {}, false},
		{"a replica that is just as sick", "auto-switchover all", func(_, r *probe.Health) { r.Troubles = slow }, false},
		{"a slow replica of a master that rejects writes", "auto-switchover all", func(m, r *probe.Health) { m.CannotPersist, r.Troubles = true, slow }, true},
		{"a replica that lags", "auto-switchover all", func(_, r *probe.Health) { r.LagBytes = 2 * maxSwitchoverLag }, false},
		{"a replica with priority 0", "auto-switchover all", func(_, r *probe.Health) { r.Priority = 0 }, false},
		{"the workload", "auto-switchover all", func(m, _ *probe.Health) { m.Troubles = []probe.Trouble{{Code: probe.TroubleRefusing}} }, false},
		{"a master whose clock is ahead", "auto-switchover all", func(m, _ *probe.Health) { m.Skew = time.Hour }, true},
		{"a master whose clock is behind", "auto-switchover all", func(m, _ *probe.Health) { m.Skew = -time.Hour }, false},
	} {
		m, seen := pairOfServers(t)
		name, value, _ := strings.Cut(tt.setting, " ")
		m.Must(topology.SettingSet{Name: "auto-switchover", Value: "all"})
		m.Must(topology.SettingSet{Name: name, Value: value})
		master, replica := seen[masterAddr], seen[replicaAddr]
		master.Troubles = slow
		tt.change(&master, &replica)
		d := &decision{s: m.State(), g: m.group(), master: master, recorded: m.group().Servers[0],
			o: view{seen: map[string]probe.Health{masterAddr: master, replicaAddr: replica}, now: time.Now()}}
		if d.relieve(); (len(d.actions) == 1) != tt.want {
			t.Errorf("%s: got %+v", tt.name, d.actions)
		}
	}
}

func TestStalledMasterThatFeedsItsReplicaGetsMoreTime(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		silence, idle time.Duration
		contact       probe.Contact
		want          bool
	}{
		{16 * time.Second, 8 * time.Second, probe.ContactAccepted, true},
		{16 * time.Second, 15 * time.Second, probe.ContactAccepted, false},
		{16 * time.Second, 0, probe.ContactNone, false},
		{31 * time.Second, 0, probe.ContactAccepted, false},
	} {
		m, seen := pairOfServers(t)
		now, replica := time.Now(), seen[replicaAddr]
		replica.At, replica.IdleFor, replica.MasterAddr = now, tt.idle, masterAddr
		seen[replicaAddr] = replica
		d := &decision{s: m.State(), g: m.group(), o: view{seen: seen, now: now}, master: probe.Health{Failures: 9, Contact: tt.contact, AliveAt: now.Add(-tt.silence)}}
		if d.onlyStalled() != tt.want {
			t.Errorf("%+v", tt)
		}
	}
}

func TestSyncDelayEndsWithItsLikelyCause(t *testing.T) {
	t.Parallel()
	full := []probe.Trouble{{Code: probe.TroubleDiskFailing, Text: "its disk is full"}}
	for _, tt := range []struct {
		name   string
		change func(master, replica *probe.Health)
		ends   bool
	}{
		{"no change", func(_, _ *probe.Health) {}, false},
		{"a lower limit", func(m, _ *probe.Health) { m.ReplicaOutputLimit /= 2 }, false},
		{"a higher limit", func(m, _ *probe.Health) { m.ReplicaOutputLimit *= 2 }, true},
		{"a restart", func(_, r *probe.Health) { r.RunID = "c" }, true},
		{"a freed disk", func(_, r *probe.Health) { r.Troubles = nil }, true},
	} {
		m, seen := pairOfServers(t)
		now, master, replica := time.Now(), seen[masterAddr], seen[replicaAddr]
		master.Told, master.ReplicaOutputLimit, replica.LinkUp, replica.Troubles = now, 1<<20, false, full
		var st groupState
		st.setServer(replicaAddr, func(s *serverState) {
			s.syncs = syncSeries{master: masterProcess(m.group()), given: conditionsOf(master, replica), until: now.Add(time.Minute)}
		})
		tt.change(&master, &replica)
		st.countSyncs(m.State(), m.group(), map[string]probe.Health{masterAddr: master, replicaAddr: replica}, now)
		if st.resting(replica, now) == tt.ends {
			t.Errorf("%s: want the delay to end: %v", tt.name, tt.ends)
		}
		master.ReplicaOutputLimit *= 2 // after a lower limit, this only restores the first one
		st.countSyncs(m.State(), m.group(), map[string]probe.Health{masterAddr: master, replicaAddr: replica}, now)
		if st.resting(replica, now) {
			t.Errorf("%s: raising the limit afterwards did not end the delay", tt.name)
		}
	}
}

func TestStepThatKeepsFailingIsAProblem(t *testing.T) {
	t.Parallel()
	m, seen := pairOfServers(t)
	o, follow := view{seen: seen, now: time.Now()}, action{step: stepFollow, addr: replicaAddr}
	after := func(d time.Duration, err string) []Alarm {
		o.now = o.now.Add(d)
		o.noteOutcome(follow, err, o.now)
		decided := &decision{s: m.State(), g: m.group(), o: o, actions: []action{follow}}
		decided.reportFailing()
		return decided.alarms
	}
	if early := append(after(0, "refused"), after(40*time.Second, "refused")...); early != nil {
		t.Errorf("got %v too early", early)
	}
	if late := after(40*time.Second, "refused"); len(late) != 1 || !strings.Contains(late[0].Text, "configure a replica at "+replicaAddr+": refused") {
		t.Errorf("got %v", late)
	}
	if cured := after(time.Second, ""); cured != nil {
		t.Errorf("got %v after a success", cured)
	}
}

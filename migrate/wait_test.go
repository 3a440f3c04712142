package migrate

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestOnlyJobsWithoutTasksReportAWait(t *testing.T) {
	s := newMemStore(t)
	for id := 1; id <= 4; id++ {
		s.Must(topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: fmt.Sprintf("127.0.0.1:%d", 100+id)}}})
	}
	s.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: 0, End: 1023, Group: 1}}})
	create := func(start, end, to int) uint64 {
		return s.Must(topology.JobCreate{Kind: topology.JobMigrate, Moves: []topology.SlotMove{{Start: start, End: end, From: 1, To: to}}})
	}
	check := func(what string, o observation, want map[uint64]string) {
		t.Helper()
		if got := waits(s.State(), o, plan(s.State(), o)); !maps.EqualFunc(got, want, strings.Contains) {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	first := create(0, 99, 2)
	check("alone", observation{}, nil)
	second := create(100, 199, 3)
	behind := map[uint64]string{second: fmt.Sprintf("group 1 is in use by job %d, which is running", first)}
	check("the first one is planned", observation{}, behind)
	begin := taskKey{step: stepMove, job: first, from: 1, to: 2}
	check("the first one runs", observation{active: map[taskKey]bool{begin: true}}, behind)

	copying := s.Must(topology.SlotsCopy{Job: first, Moves: []topology.SlotMove{{Start: 0, End: 9, From: 1, To: 2}}})
	s.Must(topology.JobSetState{ID: first, State: topology.JobPaused})
	check("the first one is paused in the middle", observation{active: map[taskKey]bool{begin: true}}, map[uint64]string{second: "which is paused"})
	s.Must(topology.SettingSet{Name: "migrate-parallel", Value: "2"})
	check("both may run", observation{}, nil)
	s.Must(topology.JobSetState{ID: first, State: topology.JobRunning})
	s.Must(topology.SlotsRelease{Job: first, Epoch: copying})
	s.Must(topology.SlotsCleaned{Job: first, Epoch: copying})

	s.Must(topology.ServerAttach{Group: 1, Server: topology.Server{Addr: "127.0.0.1:201"}})
	s.Must(topology.PromotionBegin{Group: 1, Kind: topology.PromotionFailover, From: "127.0.0.1:101", To: "127.0.0.1:201", Reason: "test"})
	turn := "switchover of group 1 is in progress"
	check("during a promotion", observation{}, map[uint64]string{first: turn, second: turn})
	s.Must(topology.JobSetState{ID: second, State: topology.JobPaused})
	check("during a promotion, one is paused", observation{}, map[uint64]string{first: turn})
}

func TestWaitReasonIsCommitted(t *testing.T) {
	c := newCluster(t, layout{groups: 3})
	c.assign(1)
	c.fill(1, 2000)
	c.lead()
	first := c.migrate(topology.JobOptions{KeysPerSecond: 100}, topology.SlotMove{Start: 0, End: 511, From: 1, To: 2})
	second := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 512, End: 600, From: 1, To: 3})
	resptest.WaitFor(t, "the reason", func() bool { return strings.HasPrefix(c.job(second).Reason, "waiting: group 1") })
	if why := c.job(first).Reason; why != "" {
		t.Errorf("the running job reports %q", why)
	}
	c.store.Must(topology.SettingSet{Name: "migrate-parallel", Value: "2"})
	c.waitDone(second)
}

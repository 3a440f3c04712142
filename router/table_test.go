package router

import (
	"context"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestReportsKeepTheRoutes checks that a job report changes only the table's epoch, while other entries rebuild the table.
func TestReportsKeepTheRoutes(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	m := newMover(t, Config{})
	built := func() (number uint64, holds map[int]*hold) {
		_ = m.r.eachLoop(context.Background(), func(l *loop) { holds = l.pauses.holds })
		return m.r.table.Load().Generation, holds
	}
	m.hold()
	for _, tc := range []struct {
		name string
		body topology.Body
		same bool
	}{
		{"report", topology.JobReport{ID: m.job, Progress: topology.JobProgress{Keys: 5}, Reason: "slow"}, true},
		{"setting", topology.SettingSet{Name: "hold-deadline", Value: "3s"}, false},
		{"another report", topology.JobReport{ID: m.job, Progress: topology.JobProgress{Keys: 9}}, true},
		{"done", topology.SlotsSwitch{Job: m.job, Epoch: m.epoch}, false},
		{"cleaned", topology.SlotsCleaned{Job: m.job, Epoch: m.epoch}, false},
		{"group", topology.GroupAdd{ID: 9, Servers: []topology.Server{{Addr: "127.0.0.1:1", Version: "7.0.15"}}}, false},
		{"credentials", topology.GroupAuth{Group: 9, Auth: &topology.Credentials{Password: "p"}}, false},
	} {
		number, holds := built()
		m.apply(tc.body)
		m.waitAcked()
		now, kept := built()
		if (now == number) != tc.same {
			t.Errorf("%s: table %d, before %d", tc.name, now, number)
		}
		if epoch := m.r.table.Load().Epoch; epoch != m.state.Epoch {
			t.Errorf("%s: the table is of epoch %d, the state of %d", tc.name, epoch, m.state.Epoch)
		}
		for slot := range kept {
			if tc.same && kept[slot] != holds[slot] {
				t.Errorf("%s: slot %d was rebuilt", tc.name, slot)
			}
		}
	}
}

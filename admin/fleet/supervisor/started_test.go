package supervisor

import (
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

func TestCrashingServersBlockOnlyANewNode(t *testing.T) {
	t.Parallel()
	s := topology.NewState()
	s.Fleet.Servers = []topology.ManagedServer{
		{ID: "own", Node: "n1", Phase: topology.ServerMember}, {ID: "new", Node: "n1", Phase: topology.ServerNew}, {ID: "other", Node: "n2", Phase: topology.ServerMember},
	}
	v := &Supervisor{root: t.TempDir(), cfg: Config{Node: "n1", State: func() (*topology.State, bool) { return s, true }}}
	up, crashing, now := Status{RunID: "a"}, Status{RunID: "a", Symptoms: probe.Reported{Crashes: 2}}, time.Now()
	for _, step := range []struct {
		name   string
		after  time.Duration
		status Status
		want   bool
	}{
		{"loading", 0, Status{}, false},
		{"still loading", provenAfter, Status{}, false},
		{"lost", 0, Status{Lost: true}, true},
		{"up", 0, up, true},
		{"crashing early", provenAfter - 1, crashing, false},
		{"still crashing", provenAfter, crashing, false},
		{"up again", 0, up, true},
		{"crashing later", provenAfter, crashing, true},
	} {
		now, v.report.Servers = now.Add(step.after), map[string]Status{"own": step.status}
		if err := v.Started(now); (err == nil) != step.want {
			t.Errorf("%s: got %v, want success %t", step.name, err, step.want)
		}
	}
}

package supervisor

import (
	"cmp"
	"fmt"
	"time"

	"codis/raftstore/topology"
)

// provenAfter is how long a node's servers must have been up for Started to stop checking them.
const provenAfter = 2 * time.Minute

// Started returns an error while one of the node's servers has not loaded its data, or has crashed repeatedly. That stops a rolling
// update at the first node that it breaks. Once the servers have been up for provenAfter, Started always succeeds: a later overload
// may affect all nodes, and must not take their working proxies out of service.
func (v *Supervisor) Started(now time.Time) error {
	s, _ := v.cfg.State()
	paused := stopped(v.root)
	v.mu.Lock()
	defer v.mu.Unlock()
	if paused || !v.upSince.IsZero() && now.Sub(v.upSince) >= provenAfter {
		return nil
	}
	for _, m := range s.Fleet.Servers {
		switch status := v.report.Servers[m.ID]; {
		case !v.owns(m) || m.Phase != topology.ServerMember || status.Lost:
		case status.Symptoms.Crashes > 1:
			v.upSince = time.Time{}
			return fmt.Errorf("server %s has crashed %d times: %s", m.Addr, status.Symptoms.Crashes, status.Symptoms.Crash)
		case status.RunID == "":
			v.upSince = time.Time{}
			return fmt.Errorf("server %s is not up: %s", m.Addr, cmp.Or(status.Error, "it is starting"))
		}
	}
	v.upSince = cmp.Or(v.upSince, now)
	return nil
}

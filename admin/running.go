package admin

import (
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
)

// Work is a job, task, rotation or promotion in progress.
type Work struct {
	Name       string       `json:"name"`
	WaitingFor List[string] `json:"waiting_for" doc:"What it needs before it can continue, as far as the leader knows"`
}

func (w Work) String() string {
	if len(w.WaitingFor) == 0 {
		return w.Name
	}
	return w.Name + ", waiting for: " + strings.Join(w.WaitingFor, "; ")
}

// running returns the work in progress. On the leader, it adds what the controllers are waiting for.
func (o *Ops) running(s *topology.State) (list List[Work]) {
	for _, w := range s.Running() {
		switch w.Activity {
		case topology.ActivityRewind:
			if w.Until <= time.Now().UnixMilli() {
				continue
			}
		case topology.ActivityTask, topology.ActivityRestore:
			if o.cfg.Fleet != nil {
				progress := o.cfg.Fleet.Progress()
				w.WaitingFor = slices.Concat(progress.Blocked, progress.Activity)
			}
		case topology.ActivityRotation:
			w.WaitingFor = o.rotation(topology.SecretServers).Waiting
		case topology.ActivitySecretRotation:
			w.WaitingFor = o.rotation(topology.SecretCluster).Waiting
		case topology.ActivityPromotion:
			for _, a := range o.cfg.Promoter.Alarms() {
				if a.Group == w.Group && a.Code == "failover-failed" {
					w.WaitingFor = append(w.WaitingFor, a.Text)
				}
			}
		}
		list = append(list, Work{Name: w.Name, WaitingFor: w.WaitingFor})
	}
	return list
}

package admin

import (
	"context"
	"sync"
	"time"

	"codis/admin/internal/warning"
	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// WatchProblems records in the history when serious problems begin and end, and finds out what fills the groups that lack memory.
// It runs on the leader until ctx is done.
func (o *Ops) WatchProblems(ctx context.Context) {
	var surveying sync.WaitGroup
	defer o.surveys.track(nil)
	defer surveying.Wait()
	surveying.Go(func() { o.surveyMemory(ctx) })
	var recorder warning.Recorder
	for {
		select {
		case <-period.After(warning.RecordEvery):
		case <-ctx.Done():
			return
		}
		state, now := o.cfg.Store.State(), time.Now()
		warnings := o.warnings(state, o.cfg.Store.Status(), o.cfg.Health(), now)
		o.surveys.track(warnings)
		if state.Format < topology.ProblemsFormat || state.Sites.Successor != nil || len(state.Groups) == 0 {
			continue
		}
		warning.Link(state, warnings)
		for _, note := range recorder.Observe(now, warnings, state.Problems) {
			if o.propose(ctx, leaderCaller, note) != nil {
				break // the next round repeats the notes
			}
		}
	}
}

// warnings returns the problems that this node sees.
func (o *Ops) warnings(state *topology.State, status raftstore.Status, health map[string]probe.Health, now time.Time) []Warning {
	return Warnings(Observation{
		State: o.colocation.WithLatestObstacles(state), Status: status, Servers: health, Prospects: o.failoverReadiness(state, health), PeerSecret: o.cfg.PeerSecret,
		Held: o.holds.Observe(state, now), Alarms: o.cfg.Promoter.Alarms(), Errors: o.errors(status.ID), TLSErrors: errorsByNode(o.cfg.TLSErrors),
		ReloadErrors: errorsByNode(o.cfg.ReloadErrors), Fleet: o.fleetWarnings(), Kept: o.keptCounts(), Nodes: o.nodeReports(),
		Certificates: o.certificates(status.ID), Secrets: o.secretObservation(), Skew: o.colocation.Skew(), Contents: o.surveys.contents(), Now: now,
		RuleFits: o.colocation.RuleFits,
	})
}

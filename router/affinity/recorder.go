package affinity

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/topology"
	"codis/router/acl"
)

// Recorder holds a node's observations until they are committed to the replicated state. It is safe for concurrent use, and takes
// no lock for a use that it has already recorded.
type Recorder struct {
	mu   sync.Mutex // serializes updates of view
	view atomic.Pointer[view]
	wake chan struct{}
	*scriptChecks
	repeats repeats
	recent  recent
}

type view struct {
	state        *topology.State
	unsaved, all Record
	suggestions  func() []Suggestion
	// automatic is the result of Recorder.Automatic.
	automatic bool
}

// NewRecorder returns an empty recorder.
func NewRecorder() *Recorder {
	r := &Recorder{wake: make(chan struct{}, 1), scriptChecks: new(scriptChecks)}
	r.publish(topology.NewState(), nil)
	return r
}

func (r *Recorder) publish(s *topology.State, unsaved Record) {
	all := Record(s.Affinities).Merge(unsaved)
	automatic := s.AutoRules() && (s.SoleGroup() == 0 || s.CheckStart(topology.ActivityRule) != nil)
	r.view.Store(&view{s, unsaved, all, sync.OnceValue(func() []Suggestion { return Suggest(s, all) }), automatic})
	if len(unsaved) > 0 {
		r.signal()
	}
}

func (r *Recorder) signal() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// SetState adopts a newer state.
func (r *Recorder) SetState(s *topology.State) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.publish(s, slices.DeleteFunc(slices.Clone(r.Unsaved()), Record(s.Affinities).includes))
}

// Observe records a use. It does not retain the key names.
func (r *Recorder) Observe(u Use) {
	if v := r.view.Load(); !v.all.Has(u) && (u.Kind != topology.AffinityRuled || v.state.Format >= 7) {
		r.add(u.entry())
	}
}

// ObserveWithin is like Observe for a use that works without a rule, because one group owns all slots or the transaction is split. With
// colocate auto, it records only what automatic rules must cover before the cluster gets a second group, and so skips keys that a
// RuleExact can serve later. It narrows the recorded prefixes to those that the user may access if these cover the use, and records the
// user's Reach with them. user may be nil.
func (r *Recorder) ObserveWithin(u Use, user *acl.User) {
	v := r.view.Load()
	if !v.state.AutoRules() {
		r.Observe(u)
		return
	}
	if v.all.Has(u) {
		return
	}
	entry := u.entry()
	if v.state.Format >= topology.RuleKindsFormat && u.Kind != topology.AffinityBatch && (u.Script == "" || v.state.Setting("script-keys") == "check") {
		if u.Kind != topology.AffinityScript && v.state.Setting("transactions") != "split" && learnsLater(u, v.state.Format) {
			return
		}
		var needed bool
		if entry, needed = r.repeats.entry(u, entry); !needed {
			return
		}
	}
	reach := Reach(user.KeyPrefixes())
	if within := reach.clip(entry.Keys); coversKeys(within, u.Keys) && entry.Separator == "" {
		entry.Keys = within
	}
	entry.Reach = reach.join(reach, entry.Keys)
	r.add(entry)
}

// learnsLater reports whether the keys share an ID, but an entry cannot say so. The first such requests on several groups get a RuleObject,
// whereas an entry would pin their prefixes.
func learnsLater(u Use, format topology.Format) bool {
	for r := range sharedFields(distinctTags(u.Keys)) {
		switch o := r.object(nil); {
		case !r.generated || r.isVersion():
		case o == nil || o.Others == "" && stem(o.Prefix) != o.Prefix, !o.isDelimited() && format >= topology.RulePatternFormat:
			return format >= topology.RulePatternFormat
		default:
			return o.Others != "" && format >= topology.RuleBaseFormat
		}
	}
	return false
}

// ObserveRefused records a use whose demand has got no automatic rule.
func (r *Recorder) ObserveRefused(u Use, d Demand, p *topology.Placement) {
	v := r.view.Load()
	if v.all.Has(u) {
		return
	}
	entry := topology.Affinity{Kind: u.Kind}
	if entry.Keys, _ = newPlanning(v.state, p, d).family(); u.Script != "" {
		entry.Scripts = []string{u.Script}
	}
	r.add(entry)
}

func (r *Recorder) add(entry topology.Affinity) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.publish(r.view.Load().state, r.Unsaved().Merge(Record{entry}))
}

// Automatic reports whether requests get their rules from the leader: colocate is auto, and the cluster has several groups with slots, or
// is migrating slots.
func (r *Recorder) Automatic() bool { return r.view.Load().automatic }

// ErrPlaced means that rules already cover the prefixes of a demand.
var ErrPlaced = errors.New("no prefix rule can place these keys")

// Check returns the reason why the leader would refuse the demand of a request that was routed at the given epoch, as far as the state shows.
func (r *Recorder) Check(d *Demand, epoch uint64, p *topology.Placement) error {
	s := r.view.Load().state
	if d.Batch && s.Format < topology.RuleBaseFormat { // an older leader could pin its prefix
		return ErrPlaced
	}
	if s.Epoch != epoch || slices.ContainsFunc(s.RuleJobs(), func(j topology.Job) bool {
		rule, _ := s.Rule(j.Rule)
		return !d.Batch || s.IsAutomatic(j) && rule.Partial() && d.Overlaps(rule)
	}) {
		return nil
	}
	step, err := Plan(s, p, *d)
	if step == nil && err == nil {
		return ErrPlaced
	}
	return err
}

// Unsaved returns the observations that the replicated state lacks.
func (r *Recorder) Unsaved() Record { return r.view.Load().unsaved }

// Forget discards the unsaved observations and the unchecked scripts.
func (r *Recorder) Forget() {
	r.forgetUnchecked()
	r.repeats.forget()
	r.recent.forget()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.publish(r.view.Load().state, nil)
}

// Advice returns the admin commands that would let the observed keys be used together, or "".
func (r *Recorder) Advice(u Use) string {
	for _, s := range r.view.Load().suggestions() {
		if coversKeys(s.keys, u.Keys) {
			if u.Kind == topology.AffinityCommand {
				return s.Command()
			}
			return s.Remedy()
		}
	}
	return ""
}

// endangered returns commands that pause the running migrations that could separate the keys of a newly detected script or split
// transaction. Other cross-slot requests pause no migration, because they fail with an error instead of silently misbehaving.
func (v *view) endangered() (pause []topology.JobSetState) {
	if !slices.ContainsFunc(Suggest(v.state, v.unsaved), Suggestion.Unnoticed) {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(v.state.Jobs)) {
		if j := v.state.Jobs[id]; j.State == topology.JobRunning && j.Rule == "" && !j.Options.Separate && v.state.SoleGroup(j.Moves...) == 0 {
			pause = append(pause, topology.JobSetState{ID: id, State: topology.JobPaused,
				Reason: "it may separate the keys of a script or transaction, see CODIS.COLOCATE SUGGEST"})
		}
	}
	return pause
}

// saveInterval limits the rate of a node's proposals.
const saveInterval = 500 * time.Millisecond

// Save proposes new observations until ctx is done. They count as unsaved until SetState sees them in the state, so failures are
// retried.
func (r *Recorder) Save(ctx context.Context, propose func(context.Context, topology.Command) (topology.Outcome, error)) {
	for {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return
		}
		v := r.view.Load()
		if len(v.unsaved) == 0 || v.state.Admit(topology.Command{Body: topology.AffinitiesSet{}}) != nil {
			continue
		}
		c := topology.Command{ExpectEpoch: v.state.Epoch, Body: topology.AffinitiesSet{Affinities: v.all, Pause: v.endangered()}}
		attempt, cancel := context.WithTimeout(ctx, 10*saveInterval)
		_, _ = propose(attempt, c)
		cancel()
		select {
		case <-time.After(saveInterval):
			r.signal()
		case <-ctx.Done():
		}
	}
}

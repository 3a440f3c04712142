package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate/keyspace"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

const (
	// A sample of a master scans for sampleTime, and measures each of its first sampleKeys keys.
	sampleTime = 3 * time.Second
	sampleKeys = 100_000
	// sampleTimeout keeps a blocked master from delaying the result for the others.
	sampleTimeout = 10 * time.Second
	// The leader repeats a survey of a master after surveyRest, plus surveyRestFactor times the survey's duration.
	surveyRest       = 5 * time.Second
	surveyRestFactor = 50
)

// prefixesOperation must directly follow CODIS.BIGKEYS in Operations.
func prefixesOperation() Operation {
	return Operation{
		Name: "CODIS.BIGKEYS", Sub: "PREFIXES", Flag: true, HTTP: "prefixes GET /keys/prefixes", Takes: TakesKeys, Do: operation.Read((*Ops).prefixes),
		Help:     "Estimate keys and memory by prefix, within seconds",
		Examples: []string{"codis bigkeys --prefixes"},
	}
}

type prefixesRequest struct {
	Count Count `syntax:"[COUNT n]" json:"count" doc:"Number of prefixes to list; default 20"`
}

// MemoryByPrefix is the estimated size of the masters' keys in all databases, excluding orphans.
type MemoryByPrefix struct {
	operation.Named
	Prefixes List[keyspace.Prefix] `json:"prefixes" doc:"Largest first"`
	Keys     int64                 `json:"keys" doc:"Number of keys, including those of prefixes that are not listed"`
	Bytes    int64                 `json:"bytes" doc:"Size of these keys"`
	Scanned  int64                 `json:"scanned" doc:"Number of keys in the sample"`
	Notes    List[string]          `json:"notes" doc:"Groups whose memory the result does not explain"`
}

// prefixes samples all masters concurrently. It fails only if none responds.
func (o *Ops) prefixes(ctx context.Context, _ Caller, r prefixesRequest) (m MemoryByPrefix, _ error) {
	state, health, count := o.cfg.Store.State(), o.cfg.Health(), int(cmp.Or(r.Count, defaultBigKeys))
	if count > maxBigKeys {
		return m, operation.BadArg("cannot list %d prefixes: the maximum is %d", count, maxBigKeys)
	}
	ids := sortedKeys(state.Groups)
	usages, errs := make([]keyspace.Usage, len(ids)), make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() { usages[i], errs[i] = samplePrefixes(ctx, state, id) })
	}
	if wg.Wait(); len(ids) > 0 && !slices.Contains(errs, nil) {
		return m, operation.ServerError(errs[0], fmt.Sprintf("scan the keys of group %d", ids[0]))
	}
	for i, u := range usages {
		if errs[i] != nil {
			m.Notes = append(m.Notes, fmt.Sprintf("group %d is missing: %s", ids[i], warning.Reason(errs[i])))
			usages[i] = keyspace.Usage{}
			continue
		}
		if missesKeys(u, health[state.Groups[ids[i]].Master].Dataset) {
			m.Notes = append(m.Notes, fmt.Sprintf("the sample may have missed large keys of group %d; CODIS.BIGKEYS measures every key", ids[i]))
		}
		m.Keys, m.Bytes, m.Scanned = m.Keys+u.Keys, m.Bytes+u.Bytes, m.Scanned+min(u.Scanned, u.Keys)
	}
	m.Prefixes = keyspace.MergePrefixes(usages...)
	m.Prefixes = m.Prefixes[:min(len(m.Prefixes), count)]
	return m, nil
}

// surveyOf returns a Survey of all keys of a group.
func surveyOf(s *topology.State, group int) keyspace.Survey {
	return keyspace.Survey{Target: masterOf(s, group), Placement: s.Placement(), Biggest: 1, Owns: func(slot int) bool { return s.Slots[slot].Group == group }}
}

func samplePrefixes(ctx context.Context, s *topology.State, group int) (keyspace.Usage, error) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	survey := surveyOf(s, group)
	survey.MaxKeys, survey.Until = sampleKeys, time.Now().Add(sampleTime)
	return keyspace.MeasurePrefixes(ctx, survey)
}

// missesKeys reports whether a sample may have missed large keys: it has not measured every key, and its estimate is below 90% of dataset,
// the server's used_memory_dataset.
func missesKeys(u keyspace.Usage, dataset int64) bool {
	return u.Total > min(u.Scanned, sampleKeys) && u.Bytes < dataset*9/10
}

// memorySurveys holds the leader's findings about the groups that are short of memory.
type memorySurveys struct {
	mu sync.Mutex // guards the fields below
	// due holds the time of the next survey of each such group.
	due   map[int]time.Time
	found map[int]warning.Contents
}

// track selects the groups that have a problem with memory, and forgets all others.
func (m *memorySurveys) track(warnings []Warning) {
	m.mu.Lock()
	defer m.mu.Unlock()
	due, found := map[int]time.Time{}, map[int]warning.Contents{}
	for _, w := range warnings {
		if warning.LacksMemory(w) {
			due[w.Group], found[w.Group] = m.due[w.Group], m.found[w.Group]
		}
	}
	m.due, m.found = due, found
}

func (m *memorySurveys) dueAt(now time.Time) []int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(sortedKeys(m.due), func(group int) bool { return m.due[group].After(now) })
}

func (m *memorySurveys) store(group int, u keyspace.Usage, took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, tracked := m.due[group]; tracked {
		m.due[group], m.found[group] = time.Now().Add(surveyRest+surveyRestFactor*took), warning.ContentsOf(u)
	}
}

func (m *memorySurveys) contents() map[int]warning.Contents {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.found)
}

// surveyMemory finds out what fills the tracked groups, one at a time, until ctx is done.
func (o *Ops) surveyMemory(ctx context.Context) {
	for {
		select {
		case <-period.After(warning.RecordEvery):
		case <-ctx.Done():
			return
		}
		for _, group := range o.surveys.dueAt(time.Now()) {
			s, began := o.cfg.Store.State(), time.Now()
			u, err := samplePrefixes(ctx, s, group)
			if err == nil && missesKeys(u, o.cfg.Health()[s.Groups[group].Master].Dataset) {
				all := surveyOf(s, group)
				all.Until = began.Add(o.cfg.ScanTimeout)
				u, err = keyspace.MeasurePrefixes(ctx, all)
			}
			if err != nil {
				o.log.Debug("cannot measure the keys", "group", group, "error", err)
				began = time.Now() // the duration of a failed survey must not delay the next one
			}
			o.surveys.store(group, u, time.Since(began))
		}
	}
}

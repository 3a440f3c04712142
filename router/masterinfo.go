package router

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/router/resp"
)

// slowMasterWait is how long a command that can do without some masters waits for all of them.
const slowMasterWait = 250 * time.Millisecond

// masterSample is one master's reply to INFO. It is immutable.
type masterSample struct {
	info resp.Info
	// ownKeys counts the cluster's own keys in database 0.
	ownKeys int64
	// asked is when the query began.
	asked time.Time
}

// masterSamples keeps each group's latest sample. It stands in for a master that does not
// answer, so that sums do not drop and counters do not appear to reset.
type masterSamples struct {
	mu     sync.Mutex
	latest map[int]masterSample
	// pending has the start of an unanswered query for each address.
	pending map[string]time.Time
}

// begin reports whether a master should be queried: not while an earlier query is overdue.
func (m *masterSamples) begin(at target, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if since, ok := m.pending[at.addr]; ok {
		return now.Sub(since) < slowMasterWait
	}
	if m.pending == nil {
		m.pending, m.latest = map[string]time.Time{}, map[int]masterSample{}
	}
	m.pending[at.addr] = now
	return true
}

// finish records the result of a query, which is the zero sample if it failed.
func (m *masterSamples) finish(at target, sample masterSample) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.pending, at.addr)
	if sample.asked.After(m.latest[at.group].asked) {
		m.latest[at.group] = sample
	}
}

// totals returns the samples of the given groups, and forgets all others.
func (m *masterSamples) totals(groups []int, asked time.Time) masterTotals {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.latest, func(group int, _ masterSample) bool { return !slices.Contains(groups, group) })
	totals := masterTotals{stale: len(groups)}
	for _, sample := range m.latest {
		totals.samples = append(totals.samples, sample)
		if !sample.asked.Before(asked) {
			totals.stale--
		}
	}
	return totals
}

// sampleMasters queries the masters that own slots, and waits at most slowMasterWait.
func (r *Router) sampleMasters(ctx context.Context) masterTotals {
	t, now := r.table.Load(), time.Now()
	var groups []int
	done, started := make(chan struct{}, len(t.owners)), 0
	for _, index := range t.owners {
		at := t.targets[index]
		groups = append(groups, at.group)
		if r.samples.begin(at, now) {
			started++
			r.spawn(func(ctx context.Context) {
				r.samples.finish(at, r.sampleMaster(ctx, at))
				done <- struct{}{}
			})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, slowMasterWait)
	defer cancel()
	for range started {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	return r.samples.totals(groups, now)
}

// sampleMaster queries one server on a new connection. It returns the zero sample on failure.
func (r *Router) sampleMaster(ctx context.Context, at target) masterSample {
	sample := masterSample{asked: time.Now()}
	client, err := r.dialTool(ctx, at, 0)
	if err != nil {
		return masterSample{}
	}
	defer client.Close()
	info, err := client.Do(ctx, "INFO")
	if err == nil {
		sample.ownKeys, err = countOwnKeys(ctx, client)
	}
	if err != nil {
		return masterSample{}
	}
	sample.info = resp.ParseInfo(info.Text())
	return sample
}

// countOwnKeys prefers MEMORY USAGE to EXISTS, which would add to the hits and misses that INFO reports.
func countOwnKeys(ctx context.Context, client *resp.Client) (n int64, err error) {
	exists := fence.CountPermanent()
	var usages [][]string
	for _, key := range exists[1:] {
		usages = append(usages, []string{"MEMORY", "USAGE", key})
	}
	replies, err := client.Pipeline(ctx, usages...)
	for _, reply := range replies {
		if reply.Err() != nil {
			count, err := client.Do(ctx, exists...)
			return count.Int, err
		}
		if !reply.IsNil() {
			n++
		}
	}
	return n, err
}

// masterTotals aggregates the masters that own slots.
type masterTotals struct {
	samples []masterSample
	// stale counts the masters whose sample is an earlier one, or missing.
	stale int
}

func (m masterTotals) sum(field string) (total int64) {
	for _, sample := range m.samples {
		total += max(sample.info.Int(field), 0)
	}
	return total
}

// all reports whether a field is positive on every master.
func (m masterTotals) all(field string) bool {
	return len(m.samples) > 0 && !slices.ContainsFunc(m.samples, func(s masterSample) bool { return s.info.Int(field) <= 0 })
}

// maxMemory is 0, for no limit, if any master has no limit.
func (m masterTotals) maxMemory() int64 {
	if !m.all("maxmemory") {
		return 0
	}
	return m.sum("maxmemory")
}

// policy returns the eviction policy that puts the most keys at risk, since libraries read it
// to find out whether their keys are safe.
func (m masterTotals) policy() string {
	var policies []string
	for _, sample := range m.samples {
		policies = append(policies, sample.info["maxmemory_policy"])
	}
	slices.Sort(policies)
	for _, kind := range []string{"allkeys", "volatile", "noeviction"} {
		if at := slices.IndexFunc(policies, func(p string) bool { return strings.HasPrefix(p, kind) }); at >= 0 {
			return policies[at]
		}
	}
	return "unknown"
}

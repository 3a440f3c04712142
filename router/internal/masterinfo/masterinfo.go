// Package masterinfo aggregates the masters' INFO for the proxy's INFO and CONFIG GET.
package masterinfo

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// Timeout is how long a command that tolerates missing masters waits for their replies.
const Timeout = 250 * time.Millisecond

// Sample is one master's reply to INFO. It is immutable.
type Sample struct {
	Info resp.Info
	// OwnKeys is the number of the cluster's reserved keys in database 0.
	OwnKeys int64
	// queriedAt is when the query began.
	queriedAt time.Time
}

// Sampler keeps each group's latest sample. The old sample substitutes for a master that does not reply, so that sums do not drop
// and counters do not appear to reset.
type Sampler struct {
	// Dial connects to a server. Spawn runs a query on a goroutine that may outlive its caller.
	Dial  func(ctx context.Context, at routing.Target, db int) (*resp.Client, error)
	Spawn func(func(context.Context))
	// OwnChannels are the channels that nodes subscribe to for themselves. They are subtracted from pubsub_channels.
	OwnChannels []string

	mu     sync.Mutex
	latest map[int]Sample
	// pending holds the start time of each outstanding query, by address.
	pending map[string]time.Time
}

// begin reports whether to query a master. It returns false while an earlier query is overdue.
func (m *Sampler) begin(at routing.Target, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if since, ok := m.pending[at.Addr]; ok {
		return now.Sub(since) < Timeout
	}
	if m.pending == nil {
		m.pending, m.latest = map[string]time.Time{}, map[int]Sample{}
	}
	m.pending[at.Addr] = now
	return true
}

// finish records the result of a query, which is the zero sample if it failed.
func (m *Sampler) finish(at routing.Target, sample Sample) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.pending, at.Addr)
	if sample.queriedAt.After(m.latest[at.Group].queriedAt) {
		m.latest[at.Group] = sample
	}
}

// totals returns the samples of the given groups, and forgets all others.
func (m *Sampler) totals(groups []int, queriedAt time.Time) Totals {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.latest, func(group int, _ Sample) bool { return !slices.Contains(groups, group) })
	totals := Totals{Stale: len(groups)}
	for _, sample := range m.latest {
		totals.Samples = append(totals.Samples, sample)
		if !sample.queriedAt.Before(queriedAt) {
			totals.Stale--
		}
	}
	return totals
}

// Query samples the masters that own slots, and waits at most Timeout.
func (m *Sampler) Query(ctx context.Context, t *routing.Table) Totals {
	now := time.Now()
	var groups []int
	done, started := make(chan struct{}, len(t.Owners)), 0
	for _, index := range t.Owners {
		at := t.Targets[index]
		groups = append(groups, at.Group)
		if m.begin(at, now) {
			started++
			m.Spawn(func(ctx context.Context) {
				m.finish(at, m.sampleMaster(ctx, at))
				done <- struct{}{}
			})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	for range started {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	return m.totals(groups, now)
}

// sampleMaster queries one server on a new connection. It returns the zero sample on failure.
func (m *Sampler) sampleMaster(ctx context.Context, at routing.Target) Sample {
	sample := Sample{queriedAt: time.Now()}
	client, err := m.Dial(ctx, at, 0)
	if err != nil {
		return Sample{}
	}
	defer client.Close()
	replies, err := client.Pipeline(ctx, []string{"INFO"}, append([]string{"PUBSUB", "NUMSUB"}, m.OwnChannels...))
	if err == nil {
		err = replies[0].Err()
	}
	if err == nil {
		sample.OwnKeys, err = countOwnKeys(ctx, client)
	}
	if err != nil {
		return Sample{}
	}
	sample.Info = resp.ParseInfo(replies[0].Text())
	channels := sample.Info.Int("pubsub_channels")
	for _, element := range replies[1].Array { // names and counts
		channels -= min(element.Int, 1)
	}
	sample.Info["pubsub_channels"] = strconv.FormatInt(max(channels, 0), 10)
	return sample
}

// countOwnKeys counts the reserved keys. It prefers MEMORY USAGE to EXISTS, which would inflate the hits and misses that INFO
// reports.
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

// Totals aggregates the masters that own slots.
type Totals struct {
	Samples []Sample
	// Stale counts the masters whose sample is outdated or missing.
	Stale int
}

// Sum adds up a numeric field.
func (m Totals) Sum(field string) (total int64) {
	for _, sample := range m.Samples {
		total += max(sample.Info.Int(field), 0)
	}
	return total
}

// All reports whether a field is positive on every master.
func (m Totals) All(field string) bool {
	return len(m.Samples) > 0 && !slices.ContainsFunc(m.Samples, func(s Sample) bool { return s.Info.Int(field) <= 0 })
}

// MaxMemory returns the sum of the masters' limits, or 0 if any master has no limit.
func (m Totals) MaxMemory() int64 {
	if !m.All("maxmemory") {
		return 0
	}
	return m.Sum("maxmemory")
}

// Policy returns the masters' most aggressive eviction policy, because libraries read it to decide whether their keys are safe.
func (m Totals) Policy() string {
	var policies []string
	for _, sample := range m.Samples {
		policies = append(policies, sample.Info["maxmemory_policy"])
	}
	slices.Sort(policies)
	for _, kind := range []string{"allkeys", "volatile", "noeviction"} {
		if at := slices.IndexFunc(policies, func(p string) bool { return strings.HasPrefix(p, kind) }); at >= 0 {
			return policies[at]
		}
	}
	return "unknown"
}

// Parameters returns the names and values that describe the masters.
func (m Totals) Parameters() [][2]string {
	appendOnly := "no"
	if m.All("aof_enabled") {
		appendOnly = "yes"
	}
	return [][2]string{{"appendonly", appendOnly}, {"maxmemory", strconv.FormatInt(m.MaxMemory(), 10)}, {"maxmemory-policy", m.Policy()}}
}

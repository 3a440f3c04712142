package migrate

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"codis/migrate/keyspace"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/bytesize"
	"codis/router/resp"
)

const (
	// sampleKeys is the approximate number of migrating keys to measure when the target has room for the whole source.
	sampleKeys = 20_000
	// maxSurvey is the maximum number of a source's keys to scan for a measurement. The rest is extrapolated.
	maxSurvey = 2_000_000
	// headroom covers hash tables, buffers and differences between server versions.
	headroom = 1.2
	// minSourceRoom is the free memory that a source needs for the buffers of a migration's connections.
	minSourceRoom = 1 << 20
)

// serverMemory is the memory state of a master.
type serverMemory struct {
	addr string
	info resp.Info
}

// dataset returns an upper bound on the size of a server's keys.
func dataset(info resp.Info) int64 { return info.Int("used_memory") - info.Int("used_memory_startup") }

func (m serverMemory) free() int64 {
	used := m.info.Int("used_memory") - m.info.Int("mem_not_counted_for_evict")
	for _, name := range []string{"maxmemory", "total_system_memory"} {
		if limit := m.info.Int(name); limit > 0 {
			return limit - used
		}
	}
	return 1 << 62
}

// sourceMemory warns if the replication backlog that the migration creates could exhaust the source's memory, or if reading the
// keys could make the source evict some.
func (i *inspection) sourceMemory(ctx context.Context, from, _ *pipeline.Conn) error {
	fields, err := from.Info(ctx)
	source := serverMemory{from.Addr(), fields}
	growth, free := source.info.Int("repl_backlog_size")-source.info.Int("repl_backlog_histlen"), source.free()
	if err == nil && len(i.state.Groups[i.pair.from].Servers) == 1 && free > 0 && growth > free && !mayEvict(i.state, source.info["maxmemory_policy"]) {
		i.add("backlog", ResultWarn, "%s has %s left below its maxmemory, and writes can add %s to the replication backlog that the migration starts; lower its repl-backlog-size, or raise maxmemory",
			source.addr, bytesize.Format(free), bytesize.Format(growth))
	}
	if policy := source.info["maxmemory_policy"]; err == nil && free < minSourceRoom && policy != "noeviction" && !mayEvict(i.state, policy) {
		i.add("eviction", ResultWarn, "%s has less than %s left below its maxmemory, so copying its keys can make it evict some (%s); raise maxmemory",
			source.addr, bytesize.Format(minSourceRoom), policy)
	}
	return err
}

// mayEvict reports whether a migration is allowed to cause evictions on a server with this maxmemory-policy.
func mayEvict(s *topology.State, policy string) bool {
	allowed := s.Settings.Text("migrate-eviction")
	return allowed == "any" && policy != "noeviction" || allowed == "allkeys" && strings.HasPrefix(policy, "allkeys")
}

// sizing compares the size of a planned migration with the free memory of its targets.
type sizing struct {
	state   *topology.State
	pairs   []pairMoves
	servers map[int]serverMemory
}

func (c *Controller) newSizing(ctx context.Context, s *topology.State, pairs ...pairMoves) (sizing, error) {
	z := sizing{s, pairs, map[int]serverMemory{}}
	for _, p := range pairs {
		for _, group := range []int{p.from, p.to} {
			if _, known := z.servers[group]; known {
				continue
			}
			conn, err := c.open(ctx, s, group)
			if err != nil {
				return z, err
			}
			info, err := conn.Info(ctx)
			if conn.Close(); err != nil {
				return z, err
			}
			z.servers[group] = serverMemory{conn.Addr(), info}
		}
	}
	return z, nil
}

// tight reports whether some target could not hold all the data of its sources, so that the size of the slots matters.
func (z sizing) tight() bool {
	most := map[int]int64{}
	for _, p := range z.pairs {
		if most[p.to] += dataset(z.servers[p.from].info); float64(z.servers[p.to].free()) < headroom*float64(most[p.to]) {
			return true
		}
	}
	return false
}

// check compares the size of the migrating keys with their targets' free memory. It returns one Check per pair of groups, followed
// by one per co-location rule whose slot migrates.
func (z sizing) check(ctx context.Context, sample int64) Report {
	if len(z.pairs) > 0 && z.pairs[0].job.Rule != "" {
		return z.checkRule(ctx, min(10*sample, maxSurvey)) // the sample includes keys that do not match the rule
	}
	report, arriving := z.estimate(ctx, sample), map[int]int64{}
	for _, c := range report[:len(z.pairs)] {
		arriving[c.To] += c.Bytes
	}
	for i, c := range report[:len(z.pairs)] {
		report[i].Result, report[i].Text = z.verdict(z.servers[c.To], int64(headroom*float64(arriving[c.To])))
	}
	return report
}

// checkRule is check for a rule job. Under a rule for objects, keys leave a group between the batches that arrive.
func (z sizing) checkRule(ctx context.Context, sample int64) Report {
	report, net := z.estimateRule(ctx, sample), map[int]int64{}
	for _, c := range report {
		net[c.From], net[c.To] = net[c.From]-c.Bytes, net[c.To]+c.Bytes
	}
	for i, c := range report {
		target, needed := z.servers[c.To], int64(headroom*float64(max(net[c.To], c.Bytes)+c.Keys*claimBytes))
		if report[i].Result, report[i].Text = z.verdict(target, needed); needed == 0 || mover.IsSmall(needed, target.info) {
			report[i].Result, report[i].Text = ResultOK, fmt.Sprintf("about %s needed", bytesize.Format(needed))
		}
	}
	return report
}

// estimate samples the migrating keys of each source.
func (z sizing) estimate(ctx context.Context, sample int64) (report Report) {
	leaving := map[int][]topology.SlotMove{}
	for _, p := range z.pairs {
		leaving[p.from] = append(leaving[p.from], p.moves...)
	}
	var loads [topology.SlotCount]topology.SlotLoad
	var sources sync.WaitGroup
	for _, moves := range leaving {
		sources.Go(func() { z.measure(ctx, moves, sample, &loads) })
	}
	sources.Wait()
	for _, p := range z.pairs {
		c := Check{From: p.from, To: p.to, Name: CheckMemory}
		for _, slot := range (topology.Batch{Ranges: p.moves}).Slots() {
			c.Keys, c.Bytes = c.Keys+loads[slot].Keys, c.Bytes+loads[slot].Bytes
		}
		c.Bytes = min(c.Bytes, dataset(z.servers[p.from].info))
		report = append(report, c)
	}
	for _, p := range z.pairs {
		slots := slotsOf(p.moves)
		for _, rule := range z.state.Rules {
			if load := loads[rule.Slot]; rule.Kind == topology.RulePin && slots[rule.Slot] {
				report = append(report, Check{From: p.from, To: p.to, Name: "rule", Result: ResultOK,
					Text: fmt.Sprintf("rule %s migrates as a unit with slot %d, which has about %d keys, %s", rule.Name, rule.Slot, load.Keys, bytesize.Format(load.Bytes))})
			}
		}
	}
	return report
}

// measure sets the loads of the slots that leave one source. Without MEMORY USAGE, it assumes that all slots are equal.
func (z sizing) measure(ctx context.Context, moves []topology.SlotMove, sample int64, loads *[topology.SlotCount]topology.SlotLoad) {
	group, slots := moves[0].From, slotsOf(moves)
	source, owned := z.servers[group], int64(ownedSlots(z.state, group))
	survey := keyspace.Survey{Target: redis.TargetFor(z.state, group, source.addr), Memory: true, Placement: z.state.Placement(),
		Owns: func(slot int) bool { return slots[slot] }, MaxKeys: min(sample*owned/int64(countOf(moves)), maxSurvey)}
	if deadline, ok := ctx.Deadline(); ok { // leave time for the other checks
		survey.Until = deadline.Add(-time.Until(deadline) / 2)
	}
	load, err := keyspace.Measure(ctx, survey)
	average := topology.SlotLoad{Keys: keyCount(source.info) / owned, Bytes: dataset(source.info) / owned}
	for _, slot := range (topology.Batch{Ranges: moves}).Slots() {
		if loads[slot] = load.Slots[slot]; err != nil {
			loads[slot] = average
		}
	}
}

func (z sizing) verdict(target serverMemory, needed int64) (Result, string) {
	limited, policy := target.info.Int("maxmemory") > 0, target.info["maxmemory_policy"]
	left, need := bytesize.Format(max(target.free(), 0)), bytesize.Format(needed)
	short := fmt.Sprintf("%s has %s left below its maxmemory, but the slots need about %s", target.addr, left, need)
	switch fits := needed < target.free(); {
	case fits && limited:
		return ResultOK, fmt.Sprintf("%s left, about %s needed", left, need)
	case fits:
		return ResultOK, fmt.Sprintf("no maxmemory; about %s needed", need)
	case !limited:
		return ResultFail, fmt.Sprintf("the host of %s has %s of memory left, but the slots need about %s", target.addr, left, need)
	case mayEvict(z.state, policy):
		return ResultWarn, fmt.Sprintf("%s: it will evict keys (%s)", short, policy)
	case policy == "noeviction":
		return ResultFail, short + ": raise maxmemory"
	}
	return ResultFail, fmt.Sprintf("%s: raise maxmemory, or allow it to evict keys (%s) with CODIS.CONFIG SET migrate-eviction any", short, policy)
}

// checkRoom fails if the target cannot hold a batch.
func (c *Controller) checkRoom(ctx context.Context, s *topology.State, p pairMoves) error {
	z, err := c.newSizing(ctx, s, p)
	if err != nil || !z.tight() {
		return err
	}
	// Scan only sampleKeys per batch, so that the total cost stays linear. The mover also monitors the target's memory.
	return z.check(ctx, max(1, sampleKeys*int64(countOf(p.moves))/int64(ownedSlots(s, p.from)))).Err()
}

// The unthrottled throughput per second that Estimate assumes, as measured by `make bench-migrate`.
const (
	typicalKeys  = 150_000
	typicalBytes = 100 << 20
)

// Estimate returns the approximate number of keys and bytes that the checked migration copies, and its duration under the rate
// limits.
func (r Report) Estimate(s *topology.State, options topology.JobOptions) (total topology.SlotLoad, duration time.Duration) {
	var seconds float64
	busy := map[int]float64{} // groups work in parallel
	for _, c := range r {
		total.Keys, total.Bytes = total.Keys+c.Keys, total.Bytes+c.Bytes
		for _, group := range []int{c.From, c.To} {
			busy[group] += max(float64(c.Keys)/typicalKeys, float64(c.Bytes)/typicalBytes)
			seconds = max(seconds, busy[group])
		}
	}
	keys, bytes := ratesOf(s, options)
	if keys > 0 {
		seconds = max(seconds, float64(total.Keys)/float64(keys))
	}
	if bytes > 0 {
		seconds = max(seconds, float64(total.Bytes)/float64(bytes))
	}
	return total, time.Duration(min(seconds, 1<<32)+1) * time.Second
}

// ownedSlots returns the number of slots that a group owns, but at least 1.
func ownedSlots(s *topology.State, group int) (n int) {
	for i := range s.Slots {
		if s.Slots[i].Group == group {
			n++
		}
	}
	return max(n, 1)
}

func keyCount(info resp.Info) (n int64) {
	for _, db := range pipeline.Databases(info) {
		n += db.Keys
	}
	return n
}

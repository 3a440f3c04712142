package failover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// A replica that rejects a replicated command still advances its offset (SAFETY F8):
//
//	in sync ──rejects a command──► diverged ──restart or CONFIG RESETSTAT──► full resynchronization ──► in sync
//
// The resynchronization waits for the operator, because it would repeat for as long as the cause remains.

// diverged records the replicas that have rejected commands, whatever the state of their master.
//
// Probes notice unexpected_error_replies (Redis 6 or newer) within about two seconds, so promotions, backups and migrations query that
// counter themselves. The status survives detaching and attaching. A forced promotion overrides it, and loses the missing data.
func (d *decision) diverged() {
	for _, server := range d.g.Servers {
		h := d.o.seen[server.Addr]
		if d.s.Format >= 6 && server.Addr != d.g.Master && h.Rejected > 0 && !d.g.HasDiverged(server.Addr) {
			d.add(action{step: stepDiverged, addr: server.Addr})
		}
	}
}

// lacksKeys reports whether a replica has fewer keys than its master at the same offset. A replica does not expire keys itself, so
// this reveals a divergence even after a restart has reset its error counter. Hashes with field TTLs are exempt: the master may
// still count a hash whose last field has expired, while the replica has deleted it.
func lacksKeys(replica, master redis.Facts) bool {
	return sameOffset(replica, master) && replica.TotalKeys() < master.TotalKeys()-master.VolatileHashes
}

func sameOffset(replica, master redis.Facts) bool {
	return replica.LinkUp && !replica.Loading && replica.ReplID == master.ReplID && replica.Offset == master.Offset
}

// deficitSamples is how many consecutive comparisons must find that a replica lacks keys.
const deficitSamples = 3

// deficit counts the consecutive comparisons in which one replica process lacked keys.
type deficit struct {
	runID   string
	samples int
}

func (m *heartbeatWriter) suspectsDeficit() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(m.deficits)), func(d deficit) bool { return d.samples > 0 })
}

// compareKeyCounts records the replicas that repeatedly have fewer keys than their master. infos holds each server's INFO, by
// address.
func (r *reconciler) compareKeyCounts(ctx context.Context, m *heartbeatWriter, g topology.Group, infos map[string]resp.Info) {
	master := redis.ParseFacts(g.Master, infos[g.Master])
	for addr, info := range infos {
		f := redis.ParseFacts(addr, info)
		if !sameOffset(f, master) {
			continue
		}
		d := m.deficits[addr]
		if !lacksKeys(f, master) || d.runID != f.RunID {
			d = deficit{runID: f.RunID}
		}
		if lacksKeys(f, master) {
			d.samples++
		}
		if m.deficits[addr] = d; d.samples >= deficitSamples && !g.HasDiverged(addr) {
			_ = r.recordDiverged(ctx, action{addr: addr}) // retried with the next heartbeat
		}
	}
}

// The delay before another forced resynchronization of the same process doubles from minRepairDelay to maxRepairDelay.
const (
	minRepairDelay = 30 * time.Second
	maxRepairDelay = 30 * time.Minute
)

// repair is the last forced resynchronization of a process.
type repair struct {
	runID string
	at    time.Time
	delay time.Duration
	// running is set until the replica is connected again.
	running bool
}

// next returns the record of a resynchronization that starts now, and whether it is due.
func (last repair) next(runID string, now time.Time) (next repair, due bool) {
	if last.runID != runID || now.Sub(last.at) > 2*maxRepairDelay {
		last = repair{}
	}
	return repair{runID: runID, at: now, delay: period.Backoff{Min: minRepairDelay, Max: maxRepairDelay}.After(last.delay), running: true}, now.Sub(last.at) >= last.delay
}

// repair resynchronizes a connected, diverged replica once its error and eviction counters are zero. It skips a replica that may be
// unable to load the master's snapshot.
func (d *decision) repair(h probe.Health) {
	if d.g.HasDiverged(h.Addr) && h.Rejected+h.Evicted == 0 && h.Version != "" && !h.OlderThan(d.master.Capabilities) {
		d.add(action{step: stepRepair, addr: h.Addr})
	}
}

// resync forces a full resynchronization, and then clears the replica's diverged status.
func (r *reconciler) resync(ctx context.Context, a action) error {
	step, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	s, c, err := r.open(step, a)
	if err != nil {
		return err
	}
	defer c.Close()
	g := s.Groups[r.group]
	now, err := redis.Ask(step, c)
	if err != nil || !now.LinkUp || now.Rejected > 0 || !g.HasDiverged(a.addr) {
		return err
	}
	last := r.server(a.addr).repair
	r.updateServer(a.addr, func(s *serverState) { s.repair.running = false })
	if last.running && last.runID == now.RunID {
		return r.commit(ctx, topology.ReplicaDiverged{Group: g.ID, Addr: a.addr, Repaired: true})
	}
	next, due := last.next(now.RunID, time.Now())
	if !due {
		return nil
	}
	if err := r.admit(ctx, &survey{s: s, g: g}, a, c); err != nil {
		return err
	}
	step, cancel = context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	master := redis.TargetFor(s, g.ID, g.Master)
	if err := r.send(step, c, roleChange{epoch: g.Epoch, follow: &master, full: true, confirm: r.unchanged(a)}); err != nil {
		return fmt.Errorf("resynchronize %s: %w", a.addr, err)
	}
	r.updateServer(a.addr, func(s *serverState) { s.repair = next })
	return nil
}

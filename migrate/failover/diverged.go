package failover

import (
	"context"
	"fmt"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// A replica that rejects a replicated command still advances its offset (SAFETY F8):
//
//	in sync ──rejects a command──► diverged ──restart or CONFIG RESETSTAT──► full resynchronization ──► in sync
//
// The resynchronization waits for the operator, because it would repeat for as long as the cause remains.

// diverged records the replicas that have rejected commands, whatever the state of their master.
func (d *decision) diverged() {
	for _, server := range d.g.Servers {
		h := d.o.seen[server.Addr]
		if d.s.Format >= 6 && server.Addr != d.g.Master && h.Rejected > 0 && !d.g.HasDiverged(server.Addr) {
			d.add(action{step: stepDiverged, addr: server.Addr})
		}
	}
}

// lacksKeys reports whether a replica has fewer keys than its master at the same offset. A replica does not expire keys
// itself, so this proves a divergence even after a restart has reset its error counter.
func lacksKeys(replica, master redis.Facts) bool {
	return replica.LinkUp && !replica.Loading && replica.ReplID == master.ReplID && replica.Offset == master.Offset && replica.TotalKeys() < master.TotalKeys()
}

// compareKeyCounts records the replicas that lack keys, from the samples of a heartbeat.
func (r *run) compareKeyCounts(ctx context.Context, g topology.Group, master resp.Info, replicas map[string]resp.Info) {
	for addr, info := range replicas {
		if !g.HasDiverged(addr) && lacksKeys(redis.ParseFacts(addr, info), redis.ParseFacts(g.Master, master)) {
			_ = r.do(ctx, action{step: stepDiverged, group: g.ID, addr: addr}) // the next heartbeat tries again
		}
	}
}

// repair resynchronizes a connected, diverged replica once its error and eviction counters are zero. A replica that may be
// unable to load the master's snapshot keeps the data that it has.
func (d *decision) repair(h probe.Health) {
	if d.g.HasDiverged(h.Addr) && h.Rejected+h.Evicted == 0 && h.Version != "" && !h.OlderThan(d.master.Capabilities) {
		d.add(action{step: stepRepair, addr: h.Addr})
	}
}

// resync forces a full resynchronization, and clears the record when it has finished.
func (r *run) resync(ctx context.Context, a action) error {
	step, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	s, c, err := r.open(step, a)
	if err != nil {
		return err
	}
	defer c.Close()
	g := s.Groups[a.group]
	now, err := redis.Ask(step, c)
	if err != nil || !now.LinkUp || now.Rejected > 0 || !g.HasDiverged(a.addr) {
		return err
	}
	r.mu.Lock()
	ordered := r.resynced[a.addr] == now.RunID
	delete(r.resynced, a.addr)
	r.mu.Unlock()
	if ordered {
		_, err := r.c.propose(ctx, topology.Command{Body: topology.ReplicaDiverged{Group: g.ID, Addr: a.addr, Repaired: true}})
		return stale(err)
	}
	master := redis.TargetFor(s, g.ID, g.Master)
	if err := r.send(step, c, order{epoch: g.Epoch, follow: &master, full: true, confirm: r.unchanged(a)}); err != nil {
		return fmt.Errorf("resynchronize %s: %w", a.addr, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resynced[a.addr] = now.RunID
	return nil
}

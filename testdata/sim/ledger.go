package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

const (
	// tags is the number of hash tags that clients use. Few slots get many writes, which exposes a second master.
	tags = 12
	// objectPrefix starts the keys without a hash tag, for which the operator adds and deletes a rule.
	objectPrefix = "o:"
	// fenceTime is how long a replaced site may serve once it can reach a server that its successor has promoted.
	fenceTime = 15 * time.Second
)

// write is an acknowledged SET of a key that is never written again.
type write struct {
	key, node, runID string
	slot, group      int
	cluster          string
	epoch            uint64
	sent, acked      time.Time
	// excused is set if the documentation allows its loss. durable is set while durability-replicas protects it.
	excused, durable bool
	// keptAt is the address of a replica that has the write, and whose kept copy excuses its loss.
	keptAt string
}

// ledger records the writes, and decides from the servers' actual contents which of them may be lost.
type ledger struct {
	writes []*write
	// owners has the write with the newest table of each slot.
	owners map[int]write
	// placement is that of the newest table.
	placement *topology.Placement
}

// groupOf returns the group that has a write's key in the newest table.
func (w *world) groupOf(v *write) int {
	return w.state.Slots[w.ledger.placement.Slot(0, []byte(v.key))].Group
}

func keyOf(tag int, suffix any) string { return fmt.Sprintf("{%d}%v", tag, suffix) }

func (m *machine) proxy() *proxy {
	if m.node == nil {
		return nil
	}
	return m.node.proxy
}

// runClient writes through a machine's node until the world ends.
func (w *world) runClient(m *machine) {
	var successorSince, leasedAt time.Time
	for n := 0; w.ctx.Err() == nil; n++ {
		time.Sleep(rand.N(time.Duration(len(w.current().Nodes)) * 100 * time.Millisecond))
		x := locked(w, m.proxy)
		if x == nil {
			successorSince = time.Now()
			continue
		}
		key := keyOf(rand.N(tags), fmt.Sprint(m.name, ":", n))
		if w.Objects && n%2 == 0 {
			key = fmt.Sprint(objectPrefix, rand.N(tags), ":", m.name, ":", n)
		}
		leased := x.UsersConfirmed()
		r, err := x.do("SET", key, "v")
		w.do(func() {
			if !w.seesSuccessor(x, r.state) {
				successorSince = time.Now()
			}
			w.checkLease(m, x, &leasedAt)
			if w.NoErrors && (err != nil || !leased) {
				w.violate("client error", "node %s: lease %v, error %v", m.name, leased, err)
			}
			if err != nil {
				return
			}
			w.record(write{key: key, node: m.name, runID: r.runID, slot: r.slot, group: r.state.Slots[r.slot].Group,
				cluster: r.state.ClusterID, epoch: r.state.Epoch,
				sent: r.sent, acked: time.Now(), durable: r.state.Settings.Int("durability-replicas") > 0})
			if time.Since(successorSince) > fenceTime {
				w.violate("replaced site", "node %s acknowledges writes %v after it could reach its successor's master", m.name, fenceTime)
			}
		})
	}
}

// seesSuccessor reports whether a node of a replaced cluster can reach one of its servers that the new cluster has promoted.
func (w *world) seesSuccessor(x *proxy, s *topology.State) bool {
	if s.ClusterID == w.state.ClusterID || s.Sites.Dismissed != 0 { // the operator has declared the successor lost
		return false
	}
	for _, g := range w.state.Groups {
		if master := w.servers[g.Master]; g.Promoted > s.Epoch && recorded(s.Groups[g.ID], g.Master).Addr != "" && x.process.Reaches(g.Master) {
			if epoch, _ := master.Get(fence.GroupKey); epoch == strconv.FormatUint(g.Promoted, 10) && s.Fleet.Password == w.state.Fleet.Password {
				return true
			}
		}
	}
	return false
}

func (w *world) record(v write) {
	v.excused = v.cluster != w.state.ClusterID // sites.md: a site that is cut off keeps serving, and loses those writes
	// The router does not count the acknowledgements of remote or detached replicas, which WAIT includes.
	v.durable = v.durable && slices.ContainsFunc(w.members(w.state.Groups[v.group].Local()), func(s *server) bool { has, _ := s.has(&v); return has && s.RunID != v.runID })
	w.ledger.writes = append(w.ledger.writes, &v)
	if s := w.processes[v.runID]; !s.running() { // it was in flight during the fault
		w.loseCopy(s, &v, s.wiped)
	}
	switch last := w.ledger.owners[v.slot]; {
	case v.excused:
	case v.cluster != last.cluster || v.epoch > last.epoch:
		w.ledger.owners[v.slot] = v
	case v.runID != last.runID && v.sent.After(last.acked):
		w.violate("two masters", "slot %d: %s wrote %s under epoch %d, after %s had written %s to another server under epoch %d", v.slot, v.node, v.key, v.epoch, last.node, last.key, last.epoch)
	}
}

// has reports whether a server has a write in memory or in its files, and whether it would survive a power cut.
func (s *server) has(v *write) (has, synced bool) {
	if s == nil || s.wiped {
		return false, false
	}
	value, synced := s.Get(v.key)
	return value != "" && (synced || !s.dark), synced
}

// losePower excuses the writes that a machine is about to lose, and that their group has on no other machine.
func (w *world) losePower(m *machine, wipe bool) {
	for _, s := range m.servers {
		for _, v := range w.ledger.writes {
			if has, _ := s.has(v); has {
				w.loseCopy(s, v, wipe)
			}
		}
		s.dark, s.wiped = true, wipe
	}
}

func (w *world) loseCopy(s *server, v *write, wipe bool) {
	if _, synced := s.has(v); synced && !wipe {
		return
	}
	v.durable = false
	for _, g := range w.state.Groups {
		members := w.members(g.Local())
		if slices.Contains(members, s) && !slices.ContainsFunc(members, func(other *server) bool {
			has, synced := other.has(v)
			return has && other.m != s.m && (synced || !w.External) // external.md: the order within the last second is an estimate
		}) {
			v.excused = true
		}
	}
}

func (w *world) members(g topology.Group) (list []*server) {
	for _, v := range g.Servers {
		if s := w.servers[v.Addr]; s != nil {
			list = append(list, s)
		}
	}
	return list
}

// promoted excuses the writes that a promotion may lose: all that the new master lacks if an operator has forced it, and otherwise
// those that no migration has brought, that durability-replicas does not protect, and that no healthy server has.
func (w *world) promoted(g topology.Group, p topology.Promotion) {
	forced, from := p.Force || strings.HasPrefix(p.Who, operatorName), w.processes[p.FromRunID]
	overwritten := w.External && g.Rollback != nil // exceptions.md: the restart guard may have been saved to a file
	if p.Kind == topology.PromotionSwitchover || p.Kind == topology.PromotionReplace && !forced && !overwritten {
		return
	}
	healthy := slices.DeleteFunc(append(w.members(g.Local()), from), func(s *server) bool {
		if s == nil || !s.running() || !s.m.faults.calm() || !w.network.calm() {
			return true
		}
		return s != from && recorded(g, s.m.addr(portOf(s))).RunID != s.RunID
	})
	for _, v := range w.ledger.writes {
		holds := func(s *server) bool { has, _ := s.has(v); return has }
		if (w.groupOf(v) == g.ID || holds(from)) && !holds(w.servers[p.To]) {
			v.excused = v.excused || forced || !v.durable && (v.group == g.ID || w.groupOf(v) != g.ID) && !slices.ContainsFunc(healthy, holds)
			if !v.excused && w.groupOf(v) == g.ID && slices.Contains(healthy, from) && holds(from) { // even if it returns later
				w.violate("lost writes", "group %d has replaced a healthy master with a server that lacks %s", g.ID, v.key)
			}
		}
		v.durable = v.durable && !holds(from) // a second failure may lose it before the group has enough copies again
	}
}

func portOf(s *server) int {
	port, _ := strconv.Atoi(s.Setting("port"))
	return port
}

// tookOver excuses the writes that have not reached the new primary site.
func (w *world) tookOver(s *topology.State) {
	placement := s.Placement()
	for _, v := range w.ledger.writes {
		g := s.Groups[s.Slots[placement.Slot(0, []byte(v.key))].Group]
		copies := g.At(s.Sites.Primary)
		v.durable = false
		if v.epoch > s.Epoch%topology.RecoveryGap && v.runID != recorded(g, g.Master).RunID {
			v.excused = true // sites.md: the lag includes that of the site's table, which does not know this master
		}
		v.excused = v.excused || !slices.ContainsFunc(copies, func(c topology.Server) bool { has, _ := w.servers[c.Addr].has(v); return has })
	}
}

// observe handles a node's new table. If it is the newest, observe judges its changes and fires their triggers.
func (w *world) observe(s *topology.State) {
	was := w.state
	if recovered := peer.RecoveredFrom(s.ClusterID, was.ClusterID); recovered {
		w.tookOver(s)
	} else if was.ClusterID != "" && s.ClusterID != was.ClusterID {
		w.noteRival(s)
		return
	} else if s.Epoch <= was.Epoch {
		return
	}
	w.state, w.ledger.placement = s, s.Placement()
	for _, change := range s.History {
		if change.Epoch > was.Epoch {
			w.log("#", fmt.Sprint(change.Epoch, " ", change.What))
			w.noteKeptCopy(change.What)
		}
	}
	for id, g := range s.Groups {
		before := was.Groups[id]
		if before.Promotion != nil && g.Promoted == before.Promotion.Epoch {
			w.promoted(before, *before.Promotion)
			w.noteUnordered(before)
		}
		if p := g.Promotion; p != nil && (before.Promotion == nil || before.Promotion.Epoch != p.Epoch) {
			w.awaitPromotion(g)
		}
	}
	for kind := range w.triggers {
		if view := transitions[kind]; view != nil && view(s) != view(was) {
			w.fire(kind)
		}
	}
}

// noteUnordered marks the writes that a restarted master lacks, if only a replica whose base file has the last heartbeat has them.
// The master then wins (exceptions.md).
func (w *world) noteUnordered(g topology.Group) {
	for _, v := range w.ledger.writes {
		holders := slices.DeleteFunc(w.members(g.Local()), func(s *server) bool { has, _ := s.has(v); return !has })
		if g.Promotion.To == g.Master && len(holders) == 1 && holders[0] != w.servers[g.Master] && holders[0].FromBase(fence.HeartbeatKey) {
			v.keptAt = holders[0].m.addr(portOf(holders[0]))
		}
	}
}

// noteKeptCopy excuses the writes that a history entry reports as saved in a kept copy.
func (w *world) noteKeptCopy(entry string) {
	if !strings.Contains(entry, " kept in copy ") {
		return
	}
	for _, v := range w.ledger.writes {
		v.excused = v.excused || v.keptAt != "" && strings.Contains(entry, " of "+v.keptAt+" ")
	}
}

// noteRival excuses the writes that a replaced cluster has saved in a kept copy, if the operator has forced a promotion there too
// (exceptions.md).
func (w *world) noteRival(s *topology.State) {
	forced := slices.ContainsFunc(s.History, func(c topology.Change) bool { return strings.Contains(c.What, "by force") })
	for _, change := range s.History {
		if !forced || !strings.Contains(change.What, " kept in copy ") {
			continue
		}
		for _, v := range w.ledger.writes {
			if server := w.processes[v.runID]; v.acked.UnixMilli() <= change.At {
				v.excused = v.excused || strings.Contains(change.What, " of "+server.m.addr(portOf(server))+" ")
			}
		}
	}
}

// checkWrites reads every acknowledged write that is not excused.
func (w *world) checkWrites() {
	var writes []write
	w.do(func() {
		for _, v := range w.ledger.writes {
			if !v.excused {
				writes = append(writes, *v)
			}
		}
		w.logMu.Lock()
		defer w.logMu.Unlock()
		w.result.Writes, w.result.Excused = len(w.ledger.writes), len(w.ledger.writes)-len(writes)
	})
	lost := slices.DeleteFunc(writes, func(v write) bool {
		return locked(w, func() bool {
			has, _ := w.servers[w.state.Groups[w.groupOf(&v)].Master].has(&v)
			return has
		})
	})
	if len(lost) > 0 {
		at := func(v write) string {
			return fmt.Sprintf("%s (slot %d, at %.3f on %s)", v.key, v.slot, v.acked.Sub(w.began).Seconds(), locked(w, func() string { return w.processes[v.runID].m.name }))
		}
		w.violate("lost writes", "%d, from %s to %s", len(lost), at(lost[0]), at(lost[len(lost)-1]))
	}
}

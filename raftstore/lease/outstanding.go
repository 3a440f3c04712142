package lease

import (
	"slices"
	"sync"
	"time"

	"codis/raftstore/topology"
)

// Departure is a node that was removed from the table.
type Departure struct {
	Node topology.Node
	At   int64 // when this node applied the removal
	// Until is the time by which its last lease has expired.
	Until int64
}

// Past tracks leases that may still be valid but cannot be inferred from the current table, such as those of removed nodes. A new
// leader must wait for them. Times are the local Boottime. Entries are applied only after they commit, so the recorded expiry times
// are never too early.
type Past struct {
	// mu guards the fields below. The FSM writes them and the leader reads them.
	mu   sync.Mutex
	left []Departure // oldest first
	// longer is the latest expiry of leases granted before the lease setting was lowered.
	longer int64
	// blind is the latest expiry of leases held by nodes that joined and left in entries that this node skipped by restoring a
	// snapshot.
	blind int64
	// served is the epoch at which on-quorum-loss last changed from "serve" to another value. It is reset to 0 once every member
	// has adopted that table.
	served uint64
}

// Kept is the part of Past that is stored in snapshots, since a node that restores a snapshot never sees the entries it replaces.
type Kept struct {
	// Longer is the remaining lifetime of leases granted before the lease setting was lowered.
	Longer time.Duration `json:"longer,omitempty"`
	// Served is the epoch at which "on-quorum-loss serve" was turned off; see Past.served.
	Served uint64 `json:"served,omitempty"`
}

// Kept returns the data to store in a snapshot.
func (p *Past) Kept(now int64) Kept {
	p.mu.Lock()
	defer p.mu.Unlock()
	return Kept{Longer: time.Duration(max(0, p.longer-now)), Served: p.served}
}

const (
	// maxDepartures is the maximum number of removed nodes tracked. departedFor is how long barriers keep returning a removed node,
	// so that callers kill its server connections.
	maxDepartures = 256
	departedFor   = time.Hour
)

// Note records the transition from one table to the next.
func (p *Past) Note(now int64, before, after *topology.State) {
	if before == after {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	was, is := TimesOf(before).Length, TimesOf(after).Length
	if was > is {
		p.longer = max(p.longer, graceEnd(now, was))
	}
	if servesAlways(before) && !servesAlways(after) {
		p.served = after.Epoch
	}
	for id, node := range before.Nodes {
		if after.Nodes[id].Incarnation == node.Incarnation {
			continue
		}
		p.left = append(p.left, Departure{Node: node, At: now, Until: max(graceEnd(now, was), p.longer)})
	}
	p.left = slices.DeleteFunc(p.left, func(d Departure) bool { return d.Until+int64(departedFor) < now })
	if extra := len(p.left) - maxDepartures; extra > 0 {
		p.left = slices.Delete(p.left, 0, extra)
	}
}

// Jumped records that a snapshot has replaced the table.
func (p *Past) Jumped(now int64, before, after *topology.State, kept Kept) {
	p.Note(now, before, after)
	p.mu.Lock()
	defer p.mu.Unlock()
	longer := now + int64(kept.Longer)
	p.longer, p.served = max(p.longer, longer), max(p.served, kept.Served)
	p.blind = max(p.blind, longer, graceEnd(now, TimesOf(after).Length))
}

// Adopted records that every member has adopted the table of the given epoch.
func (p *Past) Adopted(epoch uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if epoch >= p.served {
		p.served = 0
	}
}

// Opening returns the input for a new term's Ledger.
func (p *Past) Opening(now int64, state *topology.State) Opening {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := Opening{
		Now: now, Epoch: state.Epoch, Lease: TimesOf(state).Length,
		Left: slices.Clone(p.left), Longer: p.longer, Blind: p.blind,
	}
	for _, node := range state.Nodes {
		o.Members = append(o.Members, node)
	}
	return o
}

// ServesBelow returns the value for Question.ServesBelow.
func (p *Past) ServesBelow(state *topology.State) uint64 {
	if servesAlways(state) {
		return ^uint64(0)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.served
}

func servesAlways(state *topology.State) bool {
	return state.Settings.Text("on-quorum-loss") == ServeAlways
}

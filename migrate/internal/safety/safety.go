// Package safety decides whether a step that can destroy data may proceed. Check is pure. Package failover inspects the
// servers (failover.Assess), and every promotion, resynchronization, detachment, restart and deletion calls it, whether
// an operator or the automation requested the step.
package safety

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"codis/migrate/position"
)

// Action is the kind of a Step.
type Action uint8

const (
	// Promote makes Addr the master. The other servers are overwritten later.
	Promote Action = iota + 1
	// Resync replaces the data of Addr with the master's.
	Resync
	// Detach removes Addr from the group.
	Detach
	// Stop shuts down the server at Addr for a restart.
	Stop
	// DeleteDirectory deletes the files of a server that has left the group.
	DeleteDirectory
	// DeleteGroup deletes the files of all of the group's servers.
	DeleteGroup
	// DeleteMigrated deletes, at their source, the keys that have migrated to the group.
	DeleteMigrated
)

// Step is an action and its arguments.
type Step struct {
	Action Action
	Addr   string
	// Force means that an operator accepts the loss.
	Force bool
	// Optional marks a promotion that only balances load, and so must not reduce redundancy.
	Optional bool
	// Full marks a resynchronization that is full even if a partial one is possible.
	Full bool
	// Replicas is the number of other replicas that must have all data on disk after Detach or Stop.
	Replicas int
	// Durable requires the resulting master to have a complete AOF.
	Durable bool
	// Since is the epoch at which the server left the group, for DeleteDirectory, or at which the batch started, for
	// DeleteMigrated.
	Since uint64
}

// Verdict is the result of Check.
type Verdict struct {
	// Refusal is the reason why the step must not proceed now, or nil.
	Refusal error
	// Copies are the group's copies before the step, and Remain those that are usable afterwards.
	Copies, Remain []Copy
	// Lost are the copies that may have writes which no remaining copy has. Their data must be kept.
	Lost []Copy
	// Keep means that the data which the step overwrites or deletes may exist nowhere else.
	Keep bool
	// Dispensable means that the step may proceed even if the overwritten data cannot be backed up.
	Dispensable bool
}

// Reasons for a refusal.
var (
	// ErrForeign is returned for a server whose data does not belong to the group.
	ErrForeign = errors.New("its data does not belong to the group")
	// ErrIncompatible is returned if a replica cannot load its master's data.
	ErrIncompatible = errors.New("incompatible versions")
	// ErrUnverified is returned while the group's master cannot be relied on.
	ErrUnverified = errors.New("the group has no verified master")
	// ErrBehind is returned while too few replicas have caught up.
	ErrBehind = errors.New("other replicas are missing or not caught up")
)

// smallLoss is the largest measured loss, in bytes of replication stream, that is accepted without an operator's approval.
const smallLoss = 1 << 20

// Check returns which copies remain after a step, what would be lost, and whether the step may proceed.
func Check(g Group, s Step) Verdict {
	v := Verdict{Copies: g.Copies}
	master, target := g.find(g.Master), g.find(s.Addr)
	if s.Action == Promote {
		g.promote(&v, s, target)
		return v
	}
	for _, c := range g.Copies {
		if c.Addr != s.Addr && (c.Addr == g.Master && g.unverified() == nil || c.InSync) {
			v.Remain = append(v.Remain, c)
		}
	}
	switch v.Refusal = g.unverified(); s.Action {
	case Resync:
		g.resync(&v, s, target)
	case Detach:
		v.Keep = v.Refusal != nil || g.RolledBack || g.unique(master, target)
		if s.Force || v.Refusal != nil && target.holdsNothing() && !s.Durable {
			v.Refusal = nil
		} else if v.Refusal == nil {
			v.Refusal = g.redundancy(s)
		}
	case Stop:
		if s.Durable = true; v.Refusal == nil {
			v.Refusal = g.redundancy(s)
		}
	case DeleteDirectory: // a promotion since the detachment may have installed an older or empty master
		v.Keep, v.Refusal = v.Refusal != nil || g.RolledBack || g.Promoted > s.Since, nil
		if !v.Keep {
			v.Refusal = master.NotDurable
		}
	case DeleteGroup:
		v.Keep, v.Refusal = v.Refusal != nil || master.Keys > 0, master.Err
	case DeleteMigrated:
		lossy := g.RolledBack || master.Keys == 0 || slices.ContainsFunc(g.Copies, func(c Copy) bool { return c.Fork.Forced })
		v.Keep = g.Promoted > s.Since && lossy && !master.Lineage.Has(g.Migrated)
	}
	if v.Keep && target.Addr != "" {
		v.Lost = []Copy{target}
	}
	return v
}

func (g Group) promote(v *Verdict, s Step, candidate Copy) {
	if f := candidate.Foreign; f != nil && (!s.Force || f.Group != 0 && candidate.Keys > 0) {
		v.Refusal = fmt.Errorf("server %s: %w: it has %s", s.Addr, ErrForeign, f.Whose)
	}
	if s.Durable {
		v.Refusal = cmp.Or(v.Refusal, candidate.Err, candidate.NotDurable)
	}
	v.Remain = []Copy{candidate}
	for _, c := range g.Copies {
		if c.Addr == s.Addr || c.Foreign != nil {
			continue
		}
		if c.Err == nil && c.loads(candidate) {
			v.Remain = append(v.Remain, c)
		} else if s.Optional && v.Refusal == nil {
			v.Refusal = fmt.Errorf("%s could not replicate from %s: %w", c.Addr, s.Addr, errors.Join(c.Err, c.incompatibility(candidate)))
		}
		// Only a forced promotion loses writes; a switchover waits for the candidate to catch up.
		if s.Force && !c.holdsNothing() && (c.Err != nil || candidate.Diverged || !candidate.Lineage.Contains(c.At)) {
			v.Lost = append(v.Lost, c)
		}
	}
	v.Keep = len(v.Lost) > 0
}

func (g Group) resync(v *Verdict, s Step, c Copy) {
	master := g.find(g.Master)
	v.Keep = g.unique(master, c)
	v.Dispensable = s.Force || c.Fork.Measured && !c.Fork.Forced && c.Fork.Bytes <= smallLoss
	switch {
	case v.Refusal != nil:
	case c.Err != nil:
		v.Refusal = c.Err
	case c.Foreign != nil && !s.Force:
		v.Refusal = fmt.Errorf("server %s: %w: it has %s", c.Addr, ErrForeign, c.Foreign.Whose)
	case (s.Full || !c.Resumes) && !c.loads(master): // the replica would discard its data, fail to load the master's snapshot, and retry forever
		v.Refusal = c.incompatibility(master)
	}
}

// unique reports whether c may have writes that the master lacks.
func (g Group) unique(master, c Copy) bool {
	// After the forced promotion of a diverged or emptied replica, offsets no longer describe the master's data.
	if slices.ContainsFunc(g.Copies, func(o Copy) bool { return o.Fork.Incomparable }) {
		master.Lineage = position.Lineage{Current: master.Lineage.Current}
	}
	switch {
	case c.holdsNothing():
		return false
	case c.Foreign != nil, c.OwnWrites:
		return true
	case c.Err != nil:
		return c.Fork.Exists || !c.Followed
	case c.Fork.Measured && !c.Fork.Incomparable:
		return c.Fork.Writes > 0
	}
	return !master.Lineage.Contains(c.At)
}

// unverified returns an error unless the master is known to have the group's data.
func (g Group) unverified() error {
	switch master := g.find(g.Master); {
	case g.Promoting:
		return fmt.Errorf("%w: a promotion is in progress", ErrUnverified)
	case master.Err != nil:
		return fmt.Errorf("%w: %w", ErrUnverified, master.Err)
	case master.Lineage.Current == "":
		return fmt.Errorf("%w: %s has restarted or changed its role", ErrUnverified, g.Master)
	}
	return nil
}

// redundancy returns an error if the group cannot afford to lose the step's server.
func (g Group) redundancy(s Step) error {
	if s.Addr == g.Master {
		return fmt.Errorf("server %s is the master", s.Addr)
	}
	if err := g.find(g.Master).NotDurable; err != nil && s.Durable {
		return err
	}
	found, why := 0, ErrBehind
	for _, c := range g.Copies {
		switch {
		case c.Addr == s.Addr || !c.InSync:
		case c.NotDurable != nil:
			why = c.NotDurable
		default:
			found++
		}
	}
	if found < s.Replicas {
		return why
	}
	return nil
}

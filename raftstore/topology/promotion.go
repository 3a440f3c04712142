package topology

import (
	"fmt"
	"slices"
)

// PromotionKind says why and how a group gets another master.
type PromotionKind string

const (
	// PromotionFailover: the old master is silent. Nothing is sent to it any more. What it
	// had acknowledged, but not replicated, is lost.
	PromotionFailover PromotionKind = "failover"
	// PromotionSwitchover: a person asked for it. Both servers are alive, and nothing is
	// lost.
	PromotionSwitchover PromotionKind = "switchover"
	// PromotionReplace: a person puts an empty or restored server in the place of a lost
	// master. It may be a new process at the old address.
	PromotionReplace PromotionKind = "replace"
)

// Abandons says whether a promotion of this kind gives up the old master: nodes then
// break off their requests there, instead of waiting for the answers.
func (k PromotionKind) Abandons() bool { return k == PromotionFailover || k == PromotionReplace }

// Promotion is a change of a group's master under way. While it is there, every slot
// that the group owns or is the target of is on hold (SAFETY F2, F3).
//
//	PromotionBegin --(all nodes have stopped, the candidate is promoted)--> PromotionDone: To is the master
//	          --(it can't be done)------------------------------------> PromotionAbandon: From stays the master
type Promotion struct {
	// Epoch is the Raft index of the PromotionBegin entry. Role commands are fenced with
	// it: a server that has obeyed a later promotion obeys no earlier one.
	Epoch uint64        `json:"epoch"`
	Kind  PromotionKind `json:"kind"`
	// From is the address of the old master, FromRunID its recorded run ID.
	From      string `json:"from"`
	FromRunID string `json:"from_run_id"`
	// To is the candidate.
	To string `json:"to"`
	// Force says that a person accepts the candidate as it is.
	Force bool `json:"force,omitempty"`
	// Joined says that PromotionBegin added To to the group. PromotionAbandon removes it again.
	Joined bool `json:"joined,omitempty"`
	// Who asked for the promotion. At is when, in Unix milliseconds by the proposer's
	// clock.
	Who string `json:"who"`
	At  int64  `json:"at"`
	// Reason is why, for people.
	Reason string `json:"reason"`
}

// MaxForks bounds how many forks a group remembers.
const MaxForks = 16

// Fork is a master that was replaced. What it wrote after Offset is nowhere else.
// How much that was can be told when it comes back.
type Fork struct {
	// Addr is the address of the old master, and RunID its recorded run ID.
	Addr  string `json:"addr"`
	RunID string `json:"run_id"`
	// ReplID is the replication ID of the common history, and Offset the last byte of
	// it that the new master has.
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
	// Seen is the highest offset at which the old master was seen; 0 when unknown.
	Seen int64 `json:"seen,omitempty"`
	// Epoch is that of the promotion. At is when the promotion ended, in Unix milliseconds.
	Epoch uint64 `json:"epoch"`
	At    int64  `json:"at"`
	// AtMost bounds how many answered writes are lost; nil until that is known.
	AtMost *Bound `json:"at_most,omitempty"`
	// Forced means that an operator requested the promotion with FORCE.
	Forced bool `json:"forced,omitempty"`
}

// HeldBy returns the epoch of the entry since which requests of a slot wait; 0 when
// they do not wait. That entry is of the slot's own batch, or the earliest
// promotion of a group that serves the slot. Once everything that was in flight at that
// entry has drained, it has drained for later promotions, too.
func (s *State) HeldBy(slot int) uint64 {
	switch is := s.Slots[slot]; is.Phase {
	case PhaseHolding, PhaseMigrating:
		return is.Epoch
	case PhaseServing:
		return s.Groups[is.Group].promotionEpoch()
	}
	return 0
}

// promotionEpoch returns the epoch of the promotion under way; 0 when there is none.
func (g Group) promotionEpoch() uint64 {
	if g.Promotion == nil {
		return 0
	}
	return g.Promotion.Epoch
}

// promotion returns a group, if its promotion has that epoch. Otherwise the command is
// late, and is refused.
func (s *State) promotion(id int, epoch uint64, c Command) (Group, *Error) {
	group, err := s.group(id, c)
	if err != nil {
		return Group{}, err
	}
	if group.Promotion == nil || group.Promotion.Epoch != epoch {
		return Group{}, refuse(CodeStale, "group %d has no promotion of epoch %d", id, epoch)
	}
	return group, nil
}

// promoting refuses what can't be done while a group gets another master.
func (g Group) promoting() *Error {
	if g.Promotion == nil {
		return nil
	}
	return refuse(CodeBusy, "group %d is promoting %s to master (%s)", g.ID, g.Promotion.To, g.Promotion.Kind).
		hint("retry in a few seconds; CODIS.GROUPS shows the progress")
}

// serverAt returns the index of a server in the group; -1 if the group does not have
// it.
func (g Group) serverAt(addr string) int {
	return slices.IndexFunc(g.Servers, func(server Server) bool { return server.Addr == addr })
}

// checkPromotion: what must be true of a group's promotion, and of those that were.
func (s *State) checkPromotion(g Group, bad func(string, ...any)) {
	if g.Promoted > g.Epoch {
		bad("group %d has epoch %d, but was promoted at %d", g.ID, g.Epoch, g.Promoted)
	}
	if t := g.Promotion; t != nil {
		if t.Epoch == 0 || t.Epoch > g.Epoch || t.Epoch <= g.Promoted {
			bad("group %d, epoch %d, promoted at %d, has a promotion of epoch %d", g.ID, g.Epoch, g.Promoted, t.Epoch)
		}
		if err := t.check(g); err != nil {
			bad("group %d: %w", g.ID, err)
		}
	}
	if err := g.Origin.check(); err != nil {
		bad("group %d: %w", g.ID, err)
	}
	if g.HasDiverged(g.Master) {
		bad("group %d: its master is listed as diverged", g.ID)
	}
	if len(g.Forks) > MaxForks {
		bad("group %d has %d divergence points", g.ID, len(g.Forks))
	}
	for i, f := range g.Forks {
		if f.Epoch == 0 || f.Epoch > g.Promoted || i > 0 && f.Epoch <= g.Forks[i-1].Epoch {
			bad("group %d, promoted at %d, has a divergence point of epoch %d", g.ID, g.Promoted, f.Epoch)
		}
		if err := f.check(); err != nil {
			bad("group %d: %w", g.ID, err)
		}
	}
	if len(g.Losses) > MaxLosses {
		bad("group %d has %d losses", g.ID, len(g.Losses))
	}
	for _, l := range g.Losses {
		if err := l.check(); err != nil {
			bad("group %d: %w", g.ID, err)
		}
	}
}

// check says why a group can't have this promotion.
func (t Promotion) check(g Group) *Error {
	switch {
	case !slices.Contains([]PromotionKind{PromotionFailover, PromotionSwitchover, PromotionReplace}, t.Kind):
		return refuse(CodeBadArg, "invalid promotion kind %q", clip(string(t.Kind)))
	case t.From != g.Master:
		return refuse(CodeStale, "%s is not the master of group %d, %s is", clip(t.From), g.ID, g.Master)
	case t.From == t.To && t.Kind != PromotionReplace:
		return refuse(CodeBadArg, "%s is already the master of group %d", t.To, g.ID)
	case g.serverAt(t.To) < 0:
		return refuse(CodeNoServer, "group %d has no server %s", g.ID, clip(t.To)).hint("see CODIS.GROUPS")
	case t.Joined && t.Kind != PromotionReplace:
		return refuse(CodeBadArg, "a promotion of kind %s cannot add a server", t.Kind)
	}
	return checkWords(word{"run ID", t.FromRunID})
}

func (f Fork) check() *Error {
	if err := CheckAddr(f.Addr); err != nil {
		return asRefusal(err)
	}
	if f.Offset < 0 || f.Seen < 0 {
		return refuse(CodeBadArg, "invalid divergence point: offset %d, last seen offset %d", f.Offset, f.Seen)
	}
	if err := f.AtMost.check(); err != nil {
		return err
	}
	return checkWords(word{"run ID", f.RunID}, word{"replication ID", f.ReplID})
}

func describePromotion(group int, t *Promotion) string {
	return fmt.Sprintf("group %d: %s from %s to %s", group, t.Kind, t.From, t.To)
}

// PromotionBegin announces that a group gets another master. It is committed before the
// first command goes to a server, and puts the group's slots on hold.
type PromotionBegin struct {
	Group int           `json:"group"`
	Kind  PromotionKind `json:"kind"`
	// From is the master, and FromRunID its recorded run ID.
	From      string `json:"from"`
	FromRunID string `json:"from_run_id"`
	To        string `json:"to"`
	Force     bool   `json:"force,omitempty"`
	Reason    string `json:"reason"`
	// Server is for PromotionReplace only. It describes To, if the group does not have that
	// server yet or has an older process at its address.
	Server *Server `json:"server,omitempty"`
}

func (b PromotionBegin) word() string { return "turn-begin" }

func (b PromotionBegin) since() Format {
	if b.Server == nil {
		return oldestFormat
	}
	return b.Server.since()
}

func (b PromotionBegin) describe(s *State) string {
	text := describePromotion(b.Group, s.Groups[b.Group].Promotion) + " begins"
	if b.Force {
		text += ", by force"
	}
	return text + ": " + b.Reason
}

func (b PromotionBegin) apply(s *State, c Command, index uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	if err := group.promoting(); err != nil {
		return err
	}
	promotion := &Promotion{
		Epoch: index, Kind: b.Kind, From: b.From, FromRunID: b.FromRunID, To: b.To, Force: b.Force,
		Who: clip(c.Who), At: c.At, Reason: clip(b.Reason),
	}
	if b.Server != nil {
		if b.Kind != PromotionReplace || b.Server.Addr != b.To {
			return refuse(CodeBadArg, "only a replacement can add a server")
		}
		if group.serverAt(b.To) < 0 {
			if err := (ServerAttach{Group: b.Group, Server: *b.Server}).apply(s, Command{}, index); err != nil {
				return err
			}
			group, promotion.Joined = s.Groups[b.Group], true
		}
	}
	if err := promotion.check(group); err != nil {
		return err
	}
	if master := group.Servers[group.serverAt(group.Master)]; master.RunID != b.FromRunID {
		return refuse(CodeStale, "the master of group %d has run ID %s, not %s", b.Group, master.RunID, clip(b.FromRunID))
	}
	group.Promotion, group.Epoch = promotion, index
	s.Groups[group.ID] = group
	return nil
}

// PromotionAbandon gives up a promotion: the old master stays, and the slots are served again.
// It is only for a promotion of which no server can have obeyed a command.
type PromotionAbandon struct {
	Group  int    `json:"group"`
	Epoch  uint64 `json:"epoch"`
	Reason string `json:"reason"`
}

func (b PromotionAbandon) word() string { return "turn-abandon" }

func (b PromotionAbandon) describe(s *State) string {
	return fmt.Sprintf("group %d: change of master %d is given up: %s", b.Group, b.Epoch, b.Reason)
}

func (b PromotionAbandon) apply(s *State, c Command, index uint64) *Error {
	group, err := s.promotion(b.Group, b.Epoch, c)
	if err != nil {
		return err
	}
	if group.Promotion.Joined {
		at := group.serverAt(group.Promotion.To)
		group.Servers = slices.Delete(slices.Clone(group.Servers), at, at+1)
	}
	group.Promotion, group.Epoch = nil, index
	s.Groups[group.ID] = group
	return nil
}

// PromotionDone ends a promotion: To is the master, the slots are served again.
type PromotionDone struct {
	Group int    `json:"group"`
	Epoch uint64 `json:"epoch"`
	// Server describes To after its promotion.
	Server Server `json:"server"`
	// Fork is where the histories of the old and the new master part. It is nil when
	// the old master had nothing more, and follows the new one.
	Fork *Fork `json:"fork,omitempty"`
	// Origin is the history in which To was promoted; nil when To was a master before.
	// Apply sets its At and Quiet from the promotion.
	Origin *Origin `json:"origin,omitempty"`
	// PauseMS is how long the slots were on hold, as the leader measured it.
	PauseMS int64 `json:"pause_ms"`
	// Note is what a person should know, such as what is lost; may be empty.
	Note string `json:"note,omitempty"`
}

func (b PromotionDone) word() string { return "turn-done" }

func (b PromotionDone) since() Format {
	if b.Fork != nil && b.Fork.Forced {
		return IdentityFormat
	}
	return b.Server.since()
}

func (b PromotionDone) describe(*State) string {
	text := fmt.Sprintf("group %d: change of master %d is done, %s is the master; slots were on hold for %d ms", b.Group, b.Epoch, b.Server.Addr, b.PauseMS)
	if b.Note != "" {
		text += "; " + b.Note
	}
	return text
}

func (b PromotionDone) apply(s *State, c Command, index uint64) *Error {
	group, err := s.promotion(b.Group, b.Epoch, c)
	if err != nil {
		return err
	}
	promotion := group.Promotion
	if b.Server.Addr != promotion.To {
		return refuse(CodeBadArg, "promotion %d promotes %s, not %s", b.Epoch, promotion.To, clip(b.Server.Addr))
	}
	if err := b.Server.check(); err != nil {
		return err
	}
	if err := b.Origin.check(); err != nil {
		return err
	}
	if b.PauseMS < 0 {
		return refuse(CodeBadArg, "invalid pause of %d ms", b.PauseMS)
	}
	at := group.serverAt(promotion.To)
	group.Servers = slices.Clone(group.Servers)
	zone := group.Servers[at].Zone
	group.Servers[at] = b.Server
	group.Servers[at].Zone = zone
	if b.Fork != nil {
		if b.Fork.Addr != promotion.From || b.Fork.Epoch != promotion.Epoch {
			return refuse(CodeBadArg, "the divergence point of promotion %d belongs to %s, not to %s", b.Epoch, promotion.From, clip(b.Fork.Addr))
		}
		if err := b.Fork.check(); err != nil {
			return err
		}
		fork := *b.Fork
		if promotion.Kind == PromotionSwitchover {
			fork.AtMost = &Bound{} // it waited until the new master had every answered write
		}
		group.Forks = appendBounded(group.Forks, fork, MaxForks)
	}
	if promotion.Kind == PromotionFailover && !promotion.Force {
		group.FailoverAt = c.At
	}
	group.Origin, group.Diverged = promotion.from(b.Origin, c.At), group.divergedWithout(promotion.To)
	group.Master, group.Promotion, group.Promoted, group.Epoch = promotion.To, nil, promotion.Epoch, index
	s.Groups[group.ID] = group
	return nil
}

// Origin tells where the history of a promoted master comes from. With the promotion
// the old history got a new name, a new replication ID. A server that has the old
// history up to Offset has everything that the master had at its promotion. The
// origin is dropped when the master's replication ID changes once more. Servers that
// follow the master since then count their offsets in the newest history, and of the
// others nobody can tell whether they had followed the master before.
type Origin struct {
	// ReplID is the old history, and Offset the last byte of it that the master has.
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
	// At is when the promotion ended, in Unix milliseconds.
	At int64 `json:"at"`
	// Quiet says that the promotion was a switchover: whatever other servers have after
	// Offset, no client was answered for it.
	Quiet bool `json:"quiet,omitempty"`
}

func (o *Origin) check() *Error {
	switch {
	case o == nil:
		return nil
	case o.ReplID == "" || o.Offset < 0:
		return refuse(CodeBadArg, "invalid previous replication ID %q at offset %d", clip(o.ReplID), o.Offset)
	}
	return checkWords(word{"replication ID", o.ReplID})
}

// from returns the origin of the master that a promotion has made, with the time and the
// kind of the promotion.
func (t Promotion) from(o *Origin, at int64) *Origin {
	if o == nil {
		return nil
	}
	return &Origin{ReplID: o.ReplID, Offset: o.Offset, At: at, Quiet: t.Kind == PromotionSwitchover}
}

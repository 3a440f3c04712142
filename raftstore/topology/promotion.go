package topology

import (
	"fmt"
	"slices"
)

// PromotionKind identifies why and how a group's master changes.
type PromotionKind string

const (
	// PromotionFailover replaces an unreachable master. Writes that it acknowledged but did not replicate are lost.
	PromotionFailover PromotionKind = "failover"
	// PromotionSwitchover is an operator-requested handover between two live servers. No writes are lost.
	PromotionSwitchover PromotionKind = "switchover"
	// PromotionReplace is an operator-requested replacement of a lost master by an empty or restored server, possibly at the same
	// address.
	PromotionReplace PromotionKind = "replace"
)

// Abandons reports whether nodes abort their in-flight requests to the old master instead of waiting for the replies.
func (k PromotionKind) Abandons() bool { return k == PromotionFailover || k == PromotionReplace }

// Promotion is a change of master in progress. Requests for the group's slots are paused until it completes.
//
//	PromotionBegin --nodes drained, candidate promoted--> PromotionDone: To is the master
//	               --promotion impossible---------------> PromotionAbandon: From stays the master
type Promotion struct {
	// Epoch is the Raft index of the PromotionBegin entry. It fences role changes: a server that has applied a later promotion
	// rejects earlier ones.
	Epoch uint64        `json:"epoch"`
	Kind  PromotionKind `json:"kind"`
	// From is the address of the old master, FromRunID its recorded run ID.
	From      string `json:"from"`
	FromRunID string `json:"from_run_id"`
	// To is the address of the candidate.
	To string `json:"to"`
	// Force means that an operator accepts the candidate even if it lacks data.
	Force bool `json:"force,omitempty"`
	// Joined means that PromotionBegin added To to the group, so PromotionAbandon must remove it.
	Joined bool `json:"joined,omitempty"`
	// Who identifies the requester, and At is the proposer's time in Unix milliseconds.
	Who string `json:"who"`
	At  int64  `json:"at"`
	// Reason is a human-readable explanation.
	Reason string `json:"reason"`
}

// MaxForks is the maximum length of Group.Forks.
const MaxForks = 16

// Fork records the point at which a replaced master diverged from its successor. Its writes after Offset are lost, and are measured
// when it returns.
type Fork struct {
	// Addr is the address of the old master, and RunID its recorded run ID.
	Addr  string `json:"addr"`
	RunID string `json:"run_id"`
	// ReplID is the replication ID that both servers shared, and Offset is the last byte that the new master received under it.
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
	// Seen is the highest offset observed on the old master, or 0 if unknown.
	Seen int64 `json:"seen,omitempty"`
	// Epoch identifies the promotion, and At is its completion time in Unix milliseconds.
	Epoch uint64 `json:"epoch"`
	At    int64  `json:"at"`
	// AtMost is an upper bound on the acknowledged writes lost, or nil if not yet known.
	AtMost *Bound `json:"at_most,omitempty"`
	// Forced means that an operator requested the promotion with FORCE.
	Forced bool `json:"forced,omitempty"`
}

// HeldBy returns the epoch of the entry that paused requests for slot, or 0 if they are not paused. That entry started either the
// slot's batch or a promotion in its group. A node that has drained the requests in flight at that epoch need not drain again for a
// later promotion.
func (s *State) HeldBy(slot int) uint64 {
	switch is := s.Slots[slot]; is.Phase {
	case PhaseHolding, PhaseMigrating:
		return is.Epoch
	case PhaseServing:
		return s.Groups[is.Group].promotionEpoch()
	}
	return 0
}

// promotionEpoch returns the epoch of the promotion in progress, or 0.
func (g Group) promotionEpoch() uint64 {
	if g.Promotion == nil {
		return 0
	}
	return g.Promotion.Epoch
}

// promotion returns group id if its promotion in progress has the given epoch. Otherwise the command is outdated and is refused as
// STALE.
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

// checkNotPromoting returns a BUSY error if the group has a promotion in progress.
func (g Group) checkNotPromoting() *Error {
	if g.Promotion == nil {
		return nil
	}
	return refuse(CodeBusy, "group %d is promoting %s to master (%s)", g.ID, g.Promotion.To, g.Promotion.Kind).
		hint("retry in a few seconds; CODIS.GROUPS shows the progress")
}

// serverAt returns the index of addr in g.Servers, or -1.
func (g Group) serverAt(addr string) int {
	return slices.IndexFunc(g.Servers, func(server Server) bool { return server.Addr == addr })
}

// checkPromotion verifies a group's current promotion and the records of past ones.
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

// check returns an error if the promotion is invalid for g.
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
	return checkFields(field{"run ID", t.FromRunID})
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
	return checkFields(field{"run ID", f.RunID}, field{"replication ID", f.ReplID})
}

func describePromotion(group int, t *Promotion) string {
	return fmt.Sprintf("group %d: %s from %s to %s", group, t.Kind, t.From, t.To)
}

// PromotionBegin starts a promotion and pauses the group's slots. It is committed before any command is sent to a server.
type PromotionBegin struct {
	Group int           `json:"group"`
	Kind  PromotionKind `json:"kind"`
	// From is the address of the current master, and FromRunID is its recorded run ID.
	From      string `json:"from"`
	FromRunID string `json:"from_run_id"`
	To        string `json:"to"`
	Force     bool   `json:"force,omitempty"`
	Reason    string `json:"reason"`
	// Server describes To in a PromotionReplace if it is not yet in the group, or is a new process at a known address.
	Server *Server `json:"server,omitempty"`
}

func (b PromotionBegin) typeName() string { return "turn-begin" }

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
	if err := group.checkNotPromoting(); err != nil {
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
	if site := group.siteOf(b.To); group.Remote(b.To) && site != s.Sites.Primary && !b.Force {
		return refuse(CodeBadArg, "server %s is at site %s, which is not the primary site", b.To, site).hint("CODIS.SITE PROMOTE %s promotes the whole site", site)
	}
	group.Promotion, group.Epoch = promotion, index
	s.Groups[group.ID] = group
	return nil
}

// PromotionAbandon aborts a promotion: the old master keeps its role, and requests resume. It is safe only if no server can have
// executed a command of the promotion.
type PromotionAbandon struct {
	Group  int    `json:"group"`
	Epoch  uint64 `json:"epoch"`
	Reason string `json:"reason"`
}

func (b PromotionAbandon) typeName() string { return "turn-abandon" }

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

// PromotionDone completes a promotion: To becomes the master, and requests resume.
type PromotionDone struct {
	Group int    `json:"group"`
	Epoch uint64 `json:"epoch"`
	// Server describes To after its promotion.
	Server Server `json:"server"`
	// Fork is the divergence point of the old and new masters. It is nil if the old master had no extra writes and replicates from
	// the new one.
	Fork *Fork `json:"fork,omitempty"`
	// Origin is To's replication position when it was promoted, or nil if it was already a master. Apply fills in At and Quiet.
	Origin *Origin `json:"origin,omitempty"`
	// PauseMS is the time for which requests were paused, as measured by the leader.
	PauseMS int64 `json:"pause_ms"`
	// Estimate is the first estimate of the writes lost at Fork. Before EventFormat, it is the start of Note instead.
	Estimate string `json:"estimate,omitempty"`
	// Note is an optional remark for operators, such as a warning about lost data.
	Note string `json:"note,omitempty"`
}

func (b PromotionDone) typeName() string { return kindPromotionDone }

func (b PromotionDone) since() Format {
	if b.Estimate != "" {
		return EventFormat
	}
	if b.Fork != nil && b.Fork.Forced {
		return IdentityFormat
	}
	return b.Server.since()
}

func (b PromotionDone) describe(*State) string {
	text := fmt.Sprintf("group %d: change of master %d is done, %s is the master; slots were on hold for %d ms", b.Group, b.Epoch, b.Server.Addr, b.PauseMS)
	return joinClauses(text, b.Remarks())
}

// Remarks returns Estimate and Note as one message.
func (b PromotionDone) Remarks() string { return joinClauses(b.Estimate, b.Note) }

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
	b.Server.Zone, b.Server.Site = group.Servers[at].Zone, group.Servers[at].Site
	group.Servers[at] = b.Server
	if b.Fork != nil {
		if b.Fork.Addr != promotion.From || b.Fork.Epoch != promotion.Epoch {
			return refuse(CodeBadArg, "the divergence point of promotion %d belongs to %s, not to %s", b.Epoch, promotion.From, clip(b.Fork.Addr))
		}
		if err := b.Fork.check(); err != nil {
			return err
		}
		fork := *b.Fork
		if promotion.Kind == PromotionSwitchover {
			fork.AtMost = &Bound{} // a switchover waits until the new master has every acknowledged write
		}
		group.Forks = appendBounded(group.Forks, fork, MaxForks)
	}
	if promotion.Kind == PromotionFailover && !promotion.Force {
		group.FailoverAt = c.At
	}
	group.Origin, group.Diverged = promotion.stampOrigin(b.Origin, c.At), group.divergedWithout(promotion.To)
	group.Master, group.Promotion, group.Promoted, group.Epoch = promotion.To, nil, promotion.Epoch, index
	s.Groups[group.ID] = group
	return nil
}

// Origin is a master's replication position at its promotion, which gave it a new replication ID. A server that has reached Offset
// under the previous ID has all the data that the master had then.
//
// The origin is dropped when the master's replication ID changes again. Connected replicas then report the newest ID, and for other
// servers it is unknown whether they ever replicated from this master.
type Origin struct {
	// ReplID is the previous replication ID, and Offset is the last byte that the master received under it.
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
	// At is the completion time of the promotion in Unix milliseconds.
	At int64 `json:"at"`
	// Quiet means that the promotion was a switchover, so no write after Offset under the previous ID was acknowledged.
	Quiet bool `json:"quiet,omitempty"`
}

func (o *Origin) check() *Error {
	switch {
	case o == nil:
		return nil
	case o.ReplID == "" || o.Offset < 0:
		return refuse(CodeBadArg, "invalid previous replication ID %q at offset %d", clip(o.ReplID), o.Offset)
	}
	return checkFields(field{"replication ID", o.ReplID})
}

// stampOrigin returns a copy of o with At and Quiet set for this promotion.
func (t Promotion) stampOrigin(o *Origin, at int64) *Origin {
	if o == nil {
		return nil
	}
	return &Origin{ReplID: o.ReplID, Offset: o.Offset, At: at, Quiet: t.Kind == PromotionSwitchover}
}

package topology

import (
	"fmt"
	"slices"
	"strings"
)

// reworded rewrites stored history text into the current wording for display. The stored text cannot change, because nodes of all
// versions must derive the same entries from the Raft log. At each position, the first matching phrase wins.
var reworded = strings.NewReplacer(
	"what change of master ", "the data loss of promotion ",
	" lost can't be told", " is unknown",
	"can't be told", "unknown",
	"change of master ", "promotion ",
	" is given up: ", " was aborted: ",
	" begins, by force", " begins, forced",
	"slots were on hold for", "requests were paused for",
	"no node can tell how many answered writes are lost at most", "the number of lost acknowledged writes is unknown",
	"no answered write is lost", "no acknowledged write was lost",
	"answered writes are lost", "acknowledged writes were lost",
	"had answered are lost", "had acknowledged were lost",
	whyAtMost+", and what ", " (an upper bound, probably fewer), plus any made through ",
	whyAtMost, " (an upper bound from the last probes of the old master, probably fewer)",
	" more had answered is not known", " unreachable node(s)",
	"all nodes know format", "all nodes support format",
	"the cluster goes by it from now on", "storage format upgraded",
	" may move ", " rate limits: ",
	"as many keys as the settings allow", "default for keys",
	"as many bytes as the settings allow", "default for bytes",
	"keys a second", "keys per second",
	"bytes a second", "bytes per second",
	" ranges more", " more ranges",
	"goes on by force, whatever its servers have lost", "was forced to continue despite possible data loss",
	"by force: what is at group", "forced: the data in group",
	"turned round: ", "reversed: ",
	"made, with which a node can join until", "created, valid for one join until",
)

// News returns the history for display, oldest change first. It omits updates of server metadata other than the zone, because a
// restart already has its own entry.
func (s *State) News() []Change { return display(s.History) }

// Digest is like News, but what a failover has lost is stated once, in the entry for its end.
func (s *State) Digest() []Change { return display(mergeLosses(s.History)) }

func display(history []Change) []Change {
	changes := make([]Change, 0, len(history))
	zones, lossless := map[string]string{}, map[uint64]bool{}
	for _, c := range history {
		switch e := c.event(); e.Kind {
		case kindServerUpdate:
			server := fmt.Sprintf("group %d: server %s", e.Group, e.Server)
			if e.Zone == zones[server] {
				continue
			}
			zones[server] = e.Zone
			if c.What = server + " is in zone " + e.Zone; e.Zone == "" {
				c.What = server + " is in no zone"
			}
		case kindForkBounded:
			lossless[e.Promotion] = e.AtMost.provesNoLoss()
		case kindForkMeasured:
			if e.LostBytes < 0 && lossless[e.Promotion] {
				c.What = joinClauses(fmt.Sprintf("group %d: the data loss of promotion %d is unknown, but no acknowledged write was lost", e.Group, e.Promotion), e.Note)
			}
		case kindJobCreate, kindRuleAdd, kindRuleDel:
			c.What = strings.Replace(c.What, "job", fmt.Sprint("job ", c.Epoch), 1)
		}
		c.What, c.Event = reworded.Replace(c.What), nil
		changes = append(changes, c)
	}
	return changes
}

// makeRoomInHistory drops the oldest entry for which isKind is true, if the number of such entries has reached limit.
func (s *State) makeRoomInHistory(limit int, isKind func(Event) bool) {
	var entries []int
	for i, change := range s.History {
		if isKind(change.event()) {
			entries = append(entries, i)
		}
	}
	if len(entries) >= limit {
		s.History = slices.Concat(s.History[:entries[0]], s.History[entries[0]+1:])
	}
}

// SiteNote records in the history that the leader has lost or regained contact with a site.
type SiteNote struct {
	Site        string `json:"site"`
	Unreachable bool   `json:"unreachable,omitempty"`
}

func (SiteNote) typeName() string                       { return kindSiteNote }
func (SiteNote) since() Format                          { return JournalFormat }
func (b SiteNote) apply(*State, Command, uint64) *Error { return checkLabel(b.Site) }

func (b SiteNote) describe(*State) string {
	if b.Unreachable {
		return "site " + b.Site + " is unreachable"
	}
	return "site " + b.Site + " is reachable again"
}

// NotedUnreachable reports whether the last SiteNote about a site that the history still has says that it is unreachable.
func (s *State) NotedUnreachable(site string) bool {
	for _, c := range slices.Backward(s.History) {
		if e := c.event(); e.Kind == kindSiteNote && e.Site.Site == site {
			return e.Site.Unreachable
		}
	}
	return false
}

package topology

import (
	"fmt"
	"regexp"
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

var (
	recordedText = regexp.MustCompile(`^(group \d+: server \S+ is )version \S*, run [^ ,]*(?:, zone (.+?))?(?:, site \S+)?$`) // see ServerUpdate
	unknownText  = regexp.MustCompile(`^(group \d+: )what (change of master \d+) lost can't be told`)                         // see ForkMeasured
)

// News returns the history for display, oldest change first. It omits updates of server metadata other than the zone, because a
// restart already has its own entry.
func (s *State) News() []Change { return display(s.History) }

// Digest is like News, but what a failover has lost is stated once, in the entry for its end.
func (s *State) Digest() []Change { return display(mergeLosses(s.History)) }

func display(history []Change) []Change {
	changes := make([]Change, 0, len(history))
	zones, nothing := map[string]string{}, (&Bound{Nodes: 1}).stored()
	for _, c := range history {
		if m := recordedText.FindStringSubmatch(c.What); m != nil {
			server, zone := m[1], m[2]
			if zone == zones[server] {
				continue
			}
			zones[server] = zone
			if c.What = server + "in zone " + zone; zone == "" {
				c.What = server + "in no zone"
			}
		}
		if m := unknownText.FindStringSubmatch(c.What); m != nil && slices.ContainsFunc(changes, func(before Change) bool { return before.What == m[1]+m[2]+": "+nothing }) {
			c.What = m[0] + ", but " + nothing + strings.TrimPrefix(c.What, m[0])
		}
		if what, ok := strings.CutPrefix(c.What, "job to "); ok {
			c.What = fmt.Sprintf("job %d to %s", c.Epoch, what)
		}
		changes = append(changes, c)
	}
	for i := range changes {
		changes[i].What = reworded.Replace(changes[i].What)
	}
	return changes
}

// makeRoomInHistory drops the oldest entry for which isKind is true, if the number of such entries has reached limit.
func (s *State) makeRoomInHistory(limit int, isKind func(what string) bool) {
	var entries []int
	for i, change := range s.History {
		if isKind(change.What) {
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

func (SiteNote) typeName() string                       { return "site-note" }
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
	lost, back := SiteNote{site, true}.describe(s), SiteNote{site, false}.describe(s)
	for _, c := range slices.Backward(s.History) {
		if c.What == lost || c.What == back {
			return c.What == lost
		}
	}
	return false
}

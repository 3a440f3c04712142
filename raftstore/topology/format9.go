package topology

import (
	"regexp"
	"strconv"
	"strings"
)

// Up to format 9, a history entry has only text. These patterns match that text, which can be truncated.
var (
	siteText   = regexp.MustCompile(`^site (\S+) is (?:(unreachable)|reachable again)$`)
	serverText = regexp.MustCompile(`^group (\d+): server (\S+) is version \S*, run [^ ,]*(?:, zone (.+?))?(?:, site \S+)?$`)
	doneText   = regexp.MustCompile(`^group (\d+): change of master (\d+) is done, (\S+) is the master; slots were on hold for (\d+) ms` +
		`(?:; (?:it has all writes up to the old master's last known offset|the old master's last offset is unknown|` +
		`its offset is not comparable [^;]*|(at least \d+ bytes [^;]*)))?(?:; )?(.*)$`)
	boundText   = regexp.MustCompile(`^group (\d+): change of master (\d+): (?:no node|(no|at most (\d+)) answered|at most (\d+) writes that (\d+) nodes .* what (\d+) more)`)
	unknownText = regexp.MustCompile(`^group (\d+): what change of master (\d+) lost can't be told(?:; (.*))?`)
	lostText    = regexp.MustCompile(`^group (\d+): change of master (\d+) lost (\d+) bytes of writes(?:: (\d+) writes?(?:, (\d+) deletion)?|; (.*))?`)
)

// parseFormat9 recovers the event of an entry without one, as far as the code needs it. The kinds that Apply uses to limit the history
// must be recognized exactly as in earlier versions.
func parseFormat9(what string) Event {
	var m []string
	matches := func(pattern *regexp.Regexp) bool {
		m = pattern.FindStringSubmatch(what)
		return m != nil
	}
	number := func(i int) int64 {
		n, _ := strconv.ParseInt(m[i], 10, 64) // 0 if that part is absent
		return n
	}
	var e Event
	switch {
	case strings.HasPrefix(what, "FLUSH"):
		return Event{Kind: kindFlushNote}
	case strings.HasPrefix(what, "problem "):
		return Event{Kind: kindProblemNote}
	case strings.HasPrefix(what, "job to add"):
		return Event{Kind: kindRuleAdd, Exact: strings.HasPrefix(what, "job to add automatic") && strings.Contains(what, ": keys [")}
	case strings.HasPrefix(what, "job to delete"):
		return Event{Kind: kindRuleDel}
	case strings.HasPrefix(what, "job to "):
		return Event{Kind: kindJobCreate}
	case matches(siteText):
		return Event{Kind: kindSiteNote, Site: SiteNote{Site: m[1], Unreachable: m[2] != ""}}
	case matches(serverText):
		return Event{Kind: kindServerUpdate, Group: int(number(1)), Server: m[2], Zone: m[3]}
	case matches(doneText):
		e = Event{Kind: kindPromotionDone, Server: m[3], PauseMS: number(4), AtLeast: m[5], Note: m[6]}
	case matches(boundText):
		e = Event{Kind: kindForkBounded, AtMost: Bound{Writes: number(5), Nodes: int(number(6)), Silent: int(number(7))}}
		if m[3] != "" { // all nodes have reported, and the text omits their number
			e.AtMost = Bound{Writes: number(4), Nodes: 1}
		}
	case matches(unknownText):
		e = Event{Kind: kindForkMeasured, LostBytes: -1, Note: m[3]}
	case matches(lostText):
		e = Event{Kind: kindForkMeasured, LostBytes: number(3), Note: m[6]}
		if m[4] != "" {
			e.Lost = &LostWrites{Writes: number(4), Deletions: number(5)}
		}
	default:
		return Event{}
	}
	e.Group, e.Promotion = int(number(1)), uint64(number(2))
	return e
}

package topology

import (
	"fmt"
	"regexp"
	"strings"
)

// These match the stored entries about a promotion's loss: PromotionDone with the leader's first estimate, ForkBounded and ForkMeasured.
var (
	doneText = regexp.MustCompile(`^(group \d+: change of master (\d+) is done, .*? ms)(; (?:it has all writes up to the old master's last known offset|` +
		`the old master's last offset is unknown|its offset is not comparable [^;]*|(at least \d+ bytes [^;]*)))?(.*)$`)
	lossText    = regexp.MustCompile(`^group \d+: (?:what )?change of master (\d+)(: | lost )(.*)$`)
	partialText = regexp.MustCompile(`^at most (\d+) writes that (\d+) nodes had answered .* what (\d+) more had answered`)
	countText   = regexp.MustCompile(`^(\d+) bytes of writes(?:: ([^;]*?))?(?:, keys .*|; .*)?$`)
)

// mergeLosses returns the history with one statement of each promotion's lost writes. The entry for the end of a promotion has a first
// estimate, and later entries refine it. mergeLosses moves the refined result into the first entry, and drops the later ones.
func mergeLosses(history []Change) []Change {
	merged := make([]Change, 0, len(history))
	ends := map[string][]string{} // matches of doneText, by epoch
	at := map[string]int{}
	for _, c := range history {
		if m := doneText.FindStringSubmatch(c.What); m != nil {
			ends[m[2]], at[m[2]] = m, len(merged)
		}
		m := lossText.FindStringSubmatch(c.What)
		if m == nil || ends[m[1]] == nil {
			merged = append(merged, c)
			continue
		}
		end, answer := ends[m[1]], lossAnswer(m[3])
		if atLeast := end[4]; answer != "" && atLeast != "" && m[2] == ": " { // only a measurement is better than a lower bound
			answer = atLeast + "; " + answer
		}
		if answer != "" {
			merged[at[m[1]]].What = end[1] + "; " + answer + end[5]
		}
	}
	return merged
}

// lossAnswer rewords a stored Bound or Loss. It returns "" if that says nothing about the loss.
func lossAnswer(stored string) string {
	if m := partialText.FindStringSubmatch(stored); m != nil {
		known := "at most " + m[1] + " writes were"
		if m[1] == "0" {
			known = "no write was"
		}
		return fmt.Sprintf("%s lost of those that went through the %s reachable nodes; the loss through %s more is unknown", known, m[2], m[3])
	}
	switch m := countText.FindStringSubmatch(stored); {
	case strings.HasSuffix(stored, NoLossFound):
		return NoLossFound
	case m != nil && m[1] == "0":
		return "no write was lost"
	case m != nil && m[2] != "":
		return "it lost " + m[2]
	case m != nil:
		return "it lost " + m[1] + " bytes of writes"
	case strings.HasPrefix(stored, "at most"), strings.HasPrefix(stored, "no answered"):
		return strings.TrimSuffix(stored, whyAtMost)
	}
	return ""
}

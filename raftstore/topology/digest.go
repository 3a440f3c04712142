package topology

import "fmt"

// mergeLosses returns the history with one statement of each promotion's lost writes. The entry for the end of a promotion has a first
// estimate, and later entries refine it. mergeLosses moves the refined result into the first entry, and drops the later ones.
func mergeLosses(history []Change) []Change {
	merged := make([]Change, 0, len(history))
	ends := map[uint64]int{} // indexes in merged, by promotion
	for _, c := range history {
		e := c.event()
		if e.Kind == kindPromotionDone {
			c.Event, ends[e.Promotion] = new(e), len(merged)
		}
		at, ended := ends[e.Promotion]
		if !ended || e.Kind != kindForkBounded && e.Kind != kindForkMeasured {
			merged = append(merged, c)
			continue
		}
		end, loss := merged[at].Event, e.lossSummary()
		if loss == "" {
			continue
		}
		if e.Kind == kindForkBounded { // only a measurement is better than a lower bound
			loss = joinClauses(end.AtLeast, loss)
		}
		done := PromotionDone{Group: end.Group, Epoch: end.Promotion, Server: Server{Addr: end.Server}, PauseMS: end.PauseMS, Estimate: loss, Note: end.Note}
		merged[at].What = done.describe(nil)
	}
	return merged
}

// lossSummary describes a bound or a measurement. It returns "" if that says nothing about the loss.
func (e Event) lossSummary() string {
	switch {
	case e.Kind == kindForkBounded:
		return e.AtMost.summary()
	case e.Note == NoLossFound:
		return NoLossFound
	case e.LostBytes < 0:
		return ""
	case e.LostBytes == 0:
		return "no write was lost"
	case e.Lost != nil:
		return "it lost " + e.Lost.String()
	}
	return fmt.Sprintf("it lost %d bytes of writes", e.LostBytes)
}

func (b Bound) summary() string {
	switch {
	case b.Nodes == 0:
		return ""
	case b.provesNoLoss():
		return b.String()
	case b.Silent == 0:
		return fmt.Sprintf("at most %d acknowledged writes were lost", b.Writes)
	}
	known := fmt.Sprintf("at most %d writes were", b.Writes)
	if b.Writes == 0 {
		known = "no write was"
	}
	return fmt.Sprintf("%s lost of those that went through the %d reachable nodes; the loss through %d more is unknown", known, b.Nodes, b.Silent)
}

func (b Bound) provesNoLoss() bool { return b.Nodes > 0 && b.Silent == 0 && b.Writes == 0 }

// joinClauses joins two clauses, either of which may be empty.
func joinClauses(first, second string) string {
	if first == "" || second == "" {
		return first + second
	}
	return first + "; " + second
}

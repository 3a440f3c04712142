package outage

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// entry is a row of CODIS.HISTORY.
type entry struct {
	epoch int64
	at    time.Time
	text  string
}

const (
	// notMentioned means that the history does not mention a loss.
	notMentioned = -1
	// unbounded means that the history admits a loss without limiting its size.
	unbounded = math.MaxInt32
)

var (
	promotionID = regexp.MustCompile(`promotion (\d+)`)
	lossMention = regexp.MustCompile(`\b(lost|loss)\b`)
	// lossLimit matches a history entry that bounds a loss. It captures the number of writes, and captures nothing if the bound is
	// zero.
	lossLimit = regexp.MustCompile(`at most (\d+) (?:answered|acknowledged) writes|bytes of writes: (\d+) write|lost 0 bytes|no (?:answered|acknowledged) write`)
)

// reportedLoss returns the largest loss of acknowledged writes that is consistent with a group's history after an epoch. If several
// entries bound the loss of one promotion, the lowest bound applies.
func reportedLoss(history []entry, group int, after int64) int {
	limits := map[int64]int{}
	for _, e := range history {
		event := e.epoch
		if m := promotionID.FindStringSubmatch(e.text); m != nil {
			event, _ = strconv.ParseInt(m[1], 10, 64)
		}
		if event <= after || !strings.HasPrefix(e.text, fmt.Sprintf("group %d:", group)) || !lossMention.MatchString(e.text) {
			continue
		}
		if _, known := limits[event]; !known {
			limits[event] = unbounded
		}
		for _, m := range lossLimit.FindAllStringSubmatch(e.text, -1) {
			n, _ := strconv.Atoi("0" + m[1] + m[2])
			limits[event] = min(limits[event], n)
		}
	}
	if len(limits) == 0 {
		return notMentioned
	}
	total := 0
	for _, n := range limits {
		total += min(n, unbounded-total)
	}
	return total
}

package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/admin"
)

// followInterval is how often the progress of background work is polled.
const followInterval = 200 * time.Millisecond

const waitingForLeader = "waiting for a leader"

// poll repeats a read command until check reports that the work is done, and returns the last JSON reply. It prints the progress
// lines that the previous check did not return; nil lines mean that nothing has changed. If its node fails, poll reconnects for up to
// --timeout.
func poll[T any](s *session, command string, check func(T) (lines []string, done bool, err error)) ([]byte, error) {
	op, _, _ := admin.Find(operations(), []string{command})
	var shown []string
	var last string
	var replied time.Time
	if s.client != nil { // the node has just accepted the change, which may restart it
		replied = time.Now()
	}
	for ; ; time.Sleep(followInterval) {
		var result T
		text, err := s.queryJSON(op, []string{command}, &result)
		switch {
		case s.interrupted():
			return nil, fmt.Errorf("interrupted; the work continues in the background, see codis %s", strings.Join(pathOf(op), " "))
		case err != nil && time.Since(replied) > s.c.Duration("timeout"):
			return nil, err
		case err != nil:
			s.close()
			s.client = nil
			continue
		}
		replied = time.Now()
		lines, done, err := check(result)
		if done || err != nil {
			return text, err
		}
		for i, line := range lines {
			// Repeat a line if the output would otherwise end with one that no longer applies.
			if !slices.Contains(shown, line) || i == len(lines)-1 && !slices.Contains(lines, last) {
				last = line
				s.progress(toCLISyntax(line))
			}
		}
		if lines != nil {
			shown = lines
		}
	}
}

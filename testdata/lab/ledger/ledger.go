// Package ledger generates write loads and records the outcome of every write, so that a test can check afterwards that each
// acknowledged write was applied exactly once.
package ledger

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
)

// Outcome describes the effect of a command, as far as its client knows.
type Outcome uint8

const (
	// Done means that the command was executed.
	Done Outcome = iota
	// Failed means that an error reply guarantees that the command had no effect.
	Failed
	// Unknown means that there was no reply, or an error reply that leaves the effect open.
	Unknown
)

func (o Outcome) String() string { return [...]string{"done", "failed", "unknown"}[o] }

// OutcomeOf classifies the error of a command. Only errors that a fault may legitimately cause are Failed or Unknown. Any other
// error reply is Done: the command was executed, with an incorrect result.
func OutcomeOf(err error) Outcome {
	e, replied := errors.AsType[*resp.ServerError](err)
	switch {
	case err == nil:
		return Done
	case !replied, strings.Contains(e.Text, "outcome unknown"), e.Code == "NOREPLICAS":
		return Unknown
	case e.Code == "TRYAGAIN", e.Code == "CLUSTERDOWN", e.Code == "LOADING", e.Code == "MISCONF", e.Code == "MASTERDOWN":
		return Failed
	case strings.HasPrefix(e.Text, "ERR group "), strings.HasPrefix(e.Text, "ERR the key could not be moved"):
		return Failed // the command was not sent to a server
	}
	return Done
}

// Ledger is a record of writes, numbered from 0. The zero value is empty and ready for concurrent use.
type Ledger struct {
	// Pause suspends all clients while it is locked, after their writes in flight have finished.
	Pause sync.RWMutex

	mu       sync.Mutex // guards the fields below
	began    time.Time
	writes   []write
	counters map[string]*Counter
	clients  []Progress
	failures []error
}

// write is kept small, because a load makes millions of them.
type write struct {
	counter     *Counter
	sent, ended time.Duration // since Ledger.began
	outcome     Outcome
}

// Begin records that a write to a key is about to be sent, and returns its number. Its outcome is Unknown until End is called.
func (l *Ledger) Begin(key string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counters == nil {
		l.began, l.counters = time.Now(), map[string]*Counter{}
	}
	if l.counters[key] == nil {
		l.counters[key] = &Counter{}
	}
	l.counters[key].Unknown++
	l.writes = append(l.writes, write{counter: l.counters[key], sent: time.Since(l.began), outcome: Unknown})
	return len(l.writes) - 1
}

// End records the outcome of write n.
func (l *Ledger) End(n int, outcome Outcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &l.writes[n]
	w.ended = time.Since(l.began)
	if w.outcome = outcome; outcome != Unknown {
		w.counter.Unknown--
	}
	if outcome == Done {
		w.counter.Done++
	}
}

// SentAt returns the time at which write n was sent.
func (l *Ledger) SentAt(n int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.began.Add(l.writes[n].sent)
}

// EndedAt returns the time at which the outcome of write n was recorded.
func (l *Ledger) EndedAt(n int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.began.Add(l.writes[n].ended)
}

// KeyOf returns the key of write n.
func (l *Ledger) KeyOf(n int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, c := range l.counters {
		if c == l.writes[n].counter {
			return key
		}
	}
	return ""
}

// Acknowledged returns the send times of the acknowledged writes, by number.
func (l *Ledger) Acknowledged() map[int]time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	acked := map[int]time.Time{}
	for n, w := range l.writes {
		if w.outcome == Done {
			acked[n] = l.began.Add(w.sent)
		}
	}
	return acked
}

// Counter counts the increments of one key by outcome.
type Counter struct{ Done, Unknown int64 }

// Counters summarizes the writes by key.
func (l *Ledger) Counters() map[string]Counter {
	l.mu.Lock()
	defer l.mu.Unlock()
	counters := map[string]Counter{}
	for key, c := range l.counters {
		counters[key] = *c
	}
	return counters
}

// Check verifies a ledger whose writes are increments. Each key, as returned by get, must include every acknowledged increment, and
// may include those with an unknown outcome. The load must have stopped, unless it writes each key only once.
func (l *Ledger) Check(get func(keys []string) []resp.Reply) error {
	counters, total := l.Counters(), int64(0)
	keys := slices.Sorted(maps.Keys(counters))
	if len(keys) == 0 {
		return errors.New("nothing was written")
	}
	values := get(keys)
	var wrong []error
	for i, key := range keys {
		c := counters[key]
		got, err := strconv.ParseInt(values[i].Text(), 10, 64)
		if err != nil && !values[i].IsNil() || got < c.Done || got > c.Done+c.Unknown {
			wrong = append(wrong, fmt.Errorf("%s is %q after %d acknowledged increments and %d with an unknown outcome", key, values[i].Text(), c.Done, c.Unknown))
		}
		total += c.Done
	}
	switch {
	case total == 0:
		return errors.New("no write was acknowledged")
	case wrong != nil:
		return fmt.Errorf("%d of %d keys are wrong: %w", len(wrong), len(keys), errors.Join(wrong[:min(len(wrong), 10)]...))
	}
	return nil
}

package trial

import (
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"codis/testdata/chaos/driver"
)

const (
	// Lost means that an acknowledged write is missing.
	Lost driver.Kind = "acknowledged write lost"
	// Resurrected means that a deleted or expired key has reappeared.
	Resurrected driver.Kind = "key resurrected"
	// Wrong is any other incorrect behavior.
	Wrong driver.Kind = "violation"
)

// recorder collects findings, events and counts.
type recorder struct {
	begin time.Time

	mu       sync.Mutex
	out      io.Writer
	findings []driver.Finding
	counts   map[string]int
}

func newRecorder(out io.Writer) *recorder {
	return &recorder{begin: time.Now(), out: out, counts: map[string]int{}}
}

// now returns the monotonic time since the start of the trial, in nanoseconds.
func (r *recorder) now() int64 { return int64(time.Since(r.begin)) }

// sinceBegin converts Unix milliseconds to the time scale of now.
func (r *recorder) sinceBegin(ms int64) int64 { return int64(time.UnixMilli(ms).Sub(r.begin.Round(0))) }

// stamp formats a time returned by now.
func stamp(at int64) string { return fmt.Sprintf("%9.3f s", float64(at)/1e9) }

// event logs an action of the trial, as context for findings.
func (r *recorder) event(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintln(r.out, stamp(r.now())+"  "+fmt.Sprintf(format, args...))
}

// count increments a named counter.
func (r *recorder) count(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[name]++
}

func (r *recorder) found(kind driver.Kind, history []string, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := driver.Finding{Kind: kind, Text: clip(fmt.Sprintf(format, args...)), History: slices.Clone(history)}
	r.findings = append(r.findings, f)
	if len(r.findings) > driver.MaxPrinted {
		return
	}
	fmt.Fprintf(r.out, "%s  %s: %s\n", stamp(r.now()), f.Kind, f.Text)
	for _, line := range f.History {
		fmt.Fprintf(r.out, "        %s\n", line)
	}
}

// clip truncates a text to a readable length.
func clip(text string) string {
	const most = 400
	if len(text) > most {
		return text[:most] + "..."
	}
	return text
}

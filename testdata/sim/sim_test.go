package sim

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
	"testing/synctest"
)

var (
	first     = flag.Uint64("seed", 1, "the first seed")
	seeds     = flag.Uint64("seeds", 100, "the number of seeds")
	timelines = flag.String("timelines", "", "write the schedule and timeline of each failure to this directory, instead of the log")
	passing   = flag.Bool("passing", false, "also write the timelines of runs that pass")
	schedules = flag.String("schedules", "schedules/*.json", "the files of TestSchedules")
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the heap is small, and most of it is garbage
	m.Run()
}

func TestSeeds(t *testing.T) {
	for seed := *first; seed < *first+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { check(t, Generate(seed)) })
	}
}

// TestSchedules runs the schedules that have found a fault.
func TestSchedules(t *testing.T) {
	paths, _ := filepath.Glob(*schedules)
	if len(paths) == 0 {
		t.Fatalf("no file matches %s", *schedules)
	}
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".json"), func(t *testing.T) {
			var s Schedule
			text, err := os.ReadFile(path)
			if err == nil {
				err = json.Unmarshal(text, &s)
			}
			if err != nil {
				t.Fatal(err)
			}
			check(t, s)
		})
	}
}

func check(t *testing.T, s Schedule) {
	t.Parallel()
	var r Result
	inBubble(t, func(dir string) { r = Run(dir, s) })
	t.Logf("%.0f s, %d writes, %d excused, %d remedies", r.Simulated.Seconds(), r.Writes, r.Excused, r.Remedies)
	if r.Violations != nil {
		t.Errorf("seed %d: %s", s.Seed, strings.Join(r.Violations, "; "))
	} else if !*passing {
		return
	}
	timeline := strings.Join(r.Timeline, "\n") + "\n"
	if *timelines == "" {
		t.Logf("\n%s%s", s, timeline)
		return
	}
	for suffix, text := range map[string]string{".json": s.String(), ".log": timeline} {
		if err := os.WriteFile(filepath.Join(*timelines, filepath.Base(t.Name())+suffix), []byte(text), 0o600); err != nil {
			t.Error(err)
		}
	}
}

// inBubble calls f under synctest, with a directory that is in memory if possible.
func inBubble(t *testing.T, f func(dir string)) {
	dir, err := os.MkdirTemp("/dev/shm", "codis-sim-")
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)
	defer func() {
		// Raft never completes the futures that are pending when it shuts down, so their goroutines remain.
		if cause := recover(); cause != nil && !strings.Contains(fmt.Sprint(cause), "main bubble goroutine has exited") {
			panic(cause)
		}
	}()
	synctest.Test(t, func(*testing.T) { f(dir) })
}

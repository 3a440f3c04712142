package cli

import (
	"strings"
	"testing"

	"codis/admin"
)

// TestWatchView checks that output is overwritten on a terminal and appended to a file.
func TestWatchView(t *testing.T) {
	eta := int64(75)
	running := func(id uint64, done int) admin.Job {
		part := map[int]float64{0: 0, 10: 0.656, 20: 0.792}[done]
		return admin.Job{ID: id, Kind: "migrate", State: "running", SlotsTotal: 40, SlotsDone: done, Keys: int64(100 * done), KeysPerSecond: 7, ETASeconds: &eta, Progress: &part}
	}
	done := func(id uint64) admin.Job {
		return admin.Job{ID: id, Kind: "migrate", State: "done", SlotsTotal: 40, SlotsDone: 40, EndedAt: &eta}
	}
	polls := [][]admin.Job{
		{running(8, 0), running(7, 10), done(5)},
		{running(8, 0), running(7, 20), done(5)},
		{running(9, 0), running(8, 0), done(7), done(5)},
		{done(9), done(8), done(5)}, // job 7 has dropped out of the list
	}
	bar := func(id string, state, rest string) string { return "job " + id + " migrate " + state + " [" + rest }
	run7a := bar("7", "running", "#############.......]  65% 10/40 slots, 1000 keys, 0 B, 7 keys/s, 1m15s left\n")
	run7b := bar("7", "running", "###############.....]  79% 20/40 slots, 2000 keys, 0 B, 7 keys/s, 1m15s left\n")
	run8 := bar("8", "running", "....................]   0% 0/40 slots, 0 keys, 0 B, 7 keys/s, 1m15s left\n")
	run9 := strings.Replace(run8, "job 8", "job 9", 1)
	end := func(id string) string {
		return bar(id, "done", "####################] 100% 40/40 slots, 0 keys, 0 B\n")
	}
	const clear, rest = "\x1b[2K", "\x1b[J"
	tests := []struct {
		name string
		view watchView
		want []string
	}{
		{"file", watchView{}, []string{run7a + run8, run7b, end("7") + run9, end("8") + end("9")}},
		{"terminal", watchView{terminal: true, width: 120}, []string{
			clear + run7a + clear + run8 + rest,
			"\x1b[2A" + clear + run7b + clear + run8 + rest,
			"\x1b[2A" + clear + end("7") + clear + run8 + clear + run9 + rest,
			"\x1b[3A" + clear + end("8") + clear + end("9") + rest,
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			tt.view.last = map[uint64]string{}
			for i, jobs := range polls {
				text, left := tt.view.next(jobs, nil)
				if text != tt.want[i] {
					t.Errorf("poll %d: got\n%q, want\n%q", i, text, tt.want[i])
				}
				if want := []int{2, 2, 2, 0}[i]; left != want {
					t.Errorf("poll %d: %d are left, want %d", i, left, want)
				}
			}
		})
	}
}

func TestProgressLine(t *testing.T) {
	tests := []struct {
		name string
		j    admin.Job
		want string
	}{
		{"nothing known", admin.Job{ID: 1, Kind: "migrate", State: "running"}, "job 1 migrate running [....................]   0% 0/0 slots, 0 keys, 0 B, 0 keys/s"},
		{"reason", admin.Job{ID: 1, Kind: "migrate", State: "paused", SlotsTotal: 3, SlotsDone: 3, Bytes: 5 << 20, Reason: "x"},
			"job 1 migrate paused [####################] 100% 3/3 slots, 0 keys, 5 MB, 0 keys/s: x"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := progressLine(tt.j); got != tt.want {
				t.Errorf("got %q", got)
			}
		})
	}
}

func TestCut(t *testing.T) {
	for text, want := range map[string]string{"abcde": "abcde", "abcdef": "ab...", "éééééé": "éé..."} {
		if got := cut(text, 5); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestWatchViewIdle(t *testing.T) {
	for name, tt := range map[string]struct {
		list []admin.Job
		want string
	}{
		"never a job": {nil, "no active jobs\n"},
		"all are done": {[]admin.Job{{ID: 9, Kind: "rebalance", State: "done", SlotsTotal: 2, SlotsDone: 2, EndedAt: new(int64)}, {ID: 8, Kind: "migrate", State: "canceled", SlotsTotal: 2, EndedAt: new(int64)}},
			"no active jobs; the most recent was\njob 9 rebalance done [####################] 100% 2/2 slots, 0 keys, 0 B\n"},
	} {
		if got, left := (&watchView{last: map[uint64]string{}}).next(tt.list, nil); got != tt.want || left != 0 {
			t.Errorf("%s: %q, %d left", name, got, left)
		}
	}
}

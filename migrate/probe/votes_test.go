package probe

import (
	"fmt"
	"testing"
	"time"
)

// vote builds a node's vote from pairs of an address and its downtime in seconds.
func vote(node string, pairs ...any) Vote {
	v := Vote{Node: node}
	for i := 0; i < len(pairs); i += 2 {
		v.Down = append(v.Down, Down{Addr: pairs[i].(string), MS: int64(pairs[i+1].(float64) * 1000)})
	}
	return v
}

// TestMajorityDecidesThatServerIsDown checks that only a majority of all voters counts, excluding those that may be partitioned
// (SAFETY F1).
func TestMajorityDecidesThatServerIsDown(t *testing.T) {
	t.Parallel()
	two, four := []string{"a", "b"}, []string{"a", "b", "c", "d"}
	for _, tc := range []struct {
		name    string
		poll    Poll
		masters []string
		down    bool
		say     int
		suspect string
	}{
		{"no votes", Poll{3, nil}, two, false, 0, "[]"},
		{"no voter reports it", Poll{3, []Vote{vote("n1"), vote("n2"), vote("n3")}}, two, false, 0, "[]"},
		{"one of three", Poll{3, []Vote{vote("n1", "a", 9.0), vote("n2"), vote("n3")}}, two, false, 1, "[]"},
		{"two of three", Poll{3, []Vote{vote("n1", "a", 9.0), vote("n2", "a", 3.0)}}, two, true, 2, "[]"},
		{"two of three, one too short", Poll{3, []Vote{vote("n1", "a", 9.0), vote("n2", "a", 2.9)}}, two, false, 1, "[]"},
		{"all that are under lease are no majority", Poll{5, []Vote{vote("n1", "a", 9.0), vote("n2", "a", 9.0)}}, two, false, 2, "[]"},
		{"three of five", Poll{5, []Vote{vote("n1", "a", 9.0), vote("n2", "a", 9.0), vote("n3", "a", 9.0)}}, two, true, 3, "[]"},
		{"two of four", Poll{4, []Vote{vote("n1", "a", 9.0), vote("n2", "a", 9.0)}}, two, false, 2, "[]"},
		{"one alone", Poll{1, []Vote{vote("n1", "a", 3.0)}}, []string{"a"}, true, 1, "[]"},
		{"another server", Poll{1, []Vote{vote("n1", "b", 3.0)}}, two, false, 0, "[]"},
		{"half of the masters", Poll{1, []Vote{vote("n1", "a", 3.0, "b", 3.0)}}, four, true, 1, "[]"},
		{"most masters simultaneously", Poll{1, []Vote{vote("n1", "a", 3.0, "b", 3.0, "c", 3.0)}}, four, false, 0, "[n1]"},
		{"both masters simultaneously", Poll{1, []Vote{vote("n1", "a", 3.0, "b", 1.6)}}, two, false, 0, "[n1]"},
		{"the other only hiccups", Poll{1, []Vote{vote("n1", "a", 3.0, "b", 1.4)}}, two, true, 1, "[]"},
		{"the other is long dead", Poll{1, []Vote{vote("n1", "a", 3.0, "b", 30.0)}}, two, true, 1, "[]"},
		{"suspected for long enough", Poll{1, []Vote{vote("n1", "a", 30.0, "b", 30.0)}}, two, true, 1, "[]"},
		{"one voter is cut off", Poll{3, []Vote{vote("n1", "a", 3.0, "b", 3.0), vote("n2", "a", 3.0), vote("n3", "a", 3.0)}}, two, true, 2, "[n1]"},
		{"one cut off, one sees it dead", Poll{3, []Vote{vote("n1", "a", 3.0, "b", 3.0), vote("n2", "a", 3.0), vote("n3")}}, two, false, 1, "[n1]"},
		{"replicas are no masters", Poll{1, []Vote{vote("n1", "a", 3.0, "x", 3.0, "y", 3.0, "z", 3.0)}}, four, true, 1, "[]"},
	} {
		got := tc.poll.Judge("a", tc.masters, Patience{Down: 3 * time.Second})
		if got.Down != tc.down || got.Say != tc.say || fmt.Sprint(got.Suspect) != tc.suspect {
			t.Errorf("%s: got %+v", tc.name, got)
		}
	}
}

// TestJudgeByContact checks that the timeout is longer for a server that accepts connections, and shorter for one that refuses all
// voters.
func TestJudgeByContact(t *testing.T) {
	t.Parallel()
	timeouts := Patience{Down: 3 * time.Second, Busy: 15 * time.Second}
	saw := func(contact Contact, seconds ...float64) Poll {
		p := Poll{Voters: 3}
		for i, s := range seconds {
			p.Votes = append(p.Votes, Vote{Node: fmt.Sprint("n", i), Down: []Down{{Addr: "a", MS: int64(s * 1000), Contact: contact}, {Addr: "b", MS: int64(s * 1000), Contact: contact}}})
		}
		return p
	}
	for name, tc := range map[string]struct {
		poll Poll
		want bool
	}{
		"busy for 14 s":                     {saw(ContactAccepted, 14, 14, 14), false},
		"busy for 15 s":                     {saw(ContactAccepted, 15, 15, 1), true},
		"dead to a majority for 3 s":        {saw(ContactRefused, 3, 3), true},
		"dead to a majority for 1.5 s":      {saw(ContactRefused, 1.5, 1.5, 0), false},
		"dead to all for 1.5 s":             {saw(ContactRefused, 1.5, 1.6, 1.7), true},
		"dead to all for a moment":          {saw(ContactRefused, 1.5, 1.4, 1.7), false},
		"all masters are gone to the nodes": {saw(ContactNone, 3, 3, 3), false},
		"no votes":                          {Poll{}, false},
	} {
		if got := tc.poll.Judge("a", []string{"a", "b"}, timeouts); got.Down != tc.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestSuspensionIsNotDowntime(t *testing.T) {
	t.Parallel()
	h := Health{}.after(observation{at: at(0), state: StateUp}, 2, Patience{})
	h = h.after(observation{at: at(5), suspended: 4 * time.Second}, 2, Patience{})
	if got := h.Silence(at(6)); got != 2*time.Second {
		t.Errorf("down for %v, want 2s", got)
	}
	h = h.after(observation{at: at(7), state: StateUp}, 2, Patience{}).after(observation{at: at(9)}, 2, Patience{})
	if got := h.Silence(at(10)); got != 3*time.Second {
		t.Errorf("later down for %v, want 3s", got)
	}
}

func TestListUnreachableServers(t *testing.T) {
	t.Parallel()
	seen := map[string]Health{
		"up":     {Addr: "up", State: StateUp, AliveAt: at(0)},
		"short":  {Addr: "short", State: StateSuspect, AliveAt: at(9), Failures: 1, RunID: "s"},
		"long":   {Addr: "long", State: StateDown, AliveAt: at(2), Failures: 5, RunID: "l"},
		"never":  {Addr: "never", State: StateDown, Began: at(5), Failures: 5},
		"asleep": {Addr: "asleep", State: StateUp, AliveAt: at(1)}, // not probed, because this node was suspended
	}
	got := fmt.Sprint(Silent(seen, at(10), 3*time.Second))
	if want := "[{long l 8000 } {never  5000 }]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

package topology

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestAtReturnsEveryFormerOwner compares State.At with the states that a random walk went through.
func TestAtReturnsEveryFormerOwner(t *testing.T) {
	if testing.Short() {
		t.Skip("a long test")
	}
	t.Parallel()
	changes := 0
	for seed := range uint64(20) {
		w := newWalk(t, rand.New(rand.NewPCG(seed, 8)))
		var states []*State
		for at := range int64(300) {
			states = append(states, w.state)
			w.apply(Command{RequestID: fmt.Sprint("at", at), At: 1e12 + at, Body: w.body()})
		}
		for at, want := range states {
			then := w.state.At(1e12 + int64(at))
			for i, slot := range want.Slots {
				if then.Slots[i].Group != slot.Group || slot.Group != 0 && then.Label(slot.Group) != want.Label(slot.Group) {
					t.Fatalf("seed %d, time %d: slot %d has group %d, want %d", seed, at, i, then.Slots[i].Group, slot.Group)
				}
			}
		}
		changes += len(w.state.Journal.Past)
	}
	if changes < 60 {
		t.Errorf("the walks changed only %d owners", changes)
	}
}

func TestPastIsBoundedAndNeverWrong(t *testing.T) {
	if testing.Short() {
		t.Skip("a long test")
	}
	t.Parallel()
	for _, interval := range []int64{1, time.Hour.Milliseconds()} {
		s, changes := new(*initialised(t)), int64(maxPast)
		for i := range changes {
			before := *s
			s.Rules = []Rule{{Name: fmt.Sprint("r", i%2), Prefixes: []string{fmt.Sprint(i)}}}
			s.remember(&before, 1e12+i*interval)
		}
		kept := int64(len(s.Journal.Past))
		oldest := changes - kept - 1
		if then := s.At(s.Journal.Since + 1); kept < 48 || kept > min(maxPast/2, 49*time.Hour.Milliseconds()/interval) || s.At(s.Journal.Since) != nil ||
			len(then.Rules) != 1 || then.Rules[0].Prefixes[0] != fmt.Sprint(oldest) {
			t.Errorf("interval %d: %d changes are kept, and the oldest rules are %+v", interval, kept, then.Rules)
		}
	}
}

func TestFlushesLeaveRoomInTheHistory(t *testing.T) {
	t.Parallel()
	s := initialised(t)
	flush := func(who string, at int64) (flushes []int64) {
		s, _ = Apply(s, s.Epoch+1, Command{RequestID: fmt.Sprint(who, at), Who: who, At: at, Body: FlushNote{At: at}})
		for _, change := range s.History {
			if strings.HasPrefix(change.What, "FLUSHALL") {
				flushes = append(flushes, change.At)
			}
		}
		return flushes
	}
	var got []int64
	for i := range int64(20) {
		got = flush(fmt.Sprintf("app@10.0.0.1:%d via n%d", 4000+i, i%3), 100+i)
	}
	if !slices.Equal(got, []int64{100, 101, 102, 103, 119}) {
		t.Errorf("got the flushes at %v", got)
	}
	for i := range int64(200) {
		got = flush(fmt.Sprintf("app@10.0.1.%d:4000 via n1", i), 200+i)
	}
	if len(got) != maxFlushes || got[maxFlushes-1] != 399 || len(s.History) == maxFlushes {
		t.Errorf("got the flushes at %v among %d changes", got, len(s.History))
	}
}

func TestFlushNoteOffersOnlyAPossibleRewind(t *testing.T) {
	t.Parallel()
	for version, want := range map[string]string{"7.2.4": "codis rewind", "6.2.14": "restore the keys from a backup"} {
		s := NewState()
		s.Format, s.Slots[0].Group, s.Fleet.Servers = StateFormat, 1, []ManagedServer{{Group: 1, Phase: ServerMember}}
		s.Groups[1] = Group{ID: 1, Servers: []Server{{Version: version}}}
		if got := (FlushNote{}).describe(s); !strings.Contains(got, want) {
			t.Errorf("Redis %s: got %s", version, got)
		}
	}
}

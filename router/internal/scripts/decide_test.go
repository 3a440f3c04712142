package scripts

import (
	"testing"

	"codis/router/internal/analysis"
)

func TestDecide(t *testing.T) {
	const inside, unknown, outside = analysis.Inside, analysis.Unknown, analysis.Outside
	for name, c := range map[string]struct {
		Situation
		want Decision
	}{
		"declared":            {Situation{Mode: Check, Unexplored: true, Tracked: true}, Decision{}},
		"proven function":     {Situation{Mode: Check, Reach: inside, Function: true, Stateful: true, Strays: true}, Decision{}},
		"being replaced":      {Situation{Mode: Check, Function: true, Outdated: true}, Decision{Fence: true}},
		"first call":          {Situation{Mode: Check, Reach: unknown, Writes: true, Unexplored: true}, Decision{Rehearsal: ToEnd, Fence: true, DryRun: true}},
		"later call":          {Situation{Mode: Check, Reach: unknown, Writes: true, Due: true}, Decision{Fence: true}},
		"idle worker":         {Situation{Mode: Check, Reach: unknown, Writes: true, Due: true, Idle: true}, Decision{Fence: true, DryRun: true}},
		"rare branch":         {Situation{Mode: Check, Reach: outside, Writes: true}, Decision{Fence: true, DryRun: true}},
		"slow":                {Situation{Mode: Check, Reach: outside, Writes: true, Slow: true}, Decision{Fence: true}},
		"refused rule":        {Situation{Mode: Check, Reach: unknown, Writes: true, Slow: true, Strays: true}, Decision{Fence: true, DryRun: true}},
		"stateful":            {Situation{Mode: Check, Reach: outside, Writes: true, Stateful: true}, Decision{Rehearsal: ToEnd, Confine: true}},
		"no keys":             {Situation{Mode: Check, Reach: unknown, Unrouted: true}, Decision{Rehearsal: ToFirstKey, Fence: true}},
		"KEYS":                {Situation{Mode: Check, Reach: unknown, Lists: true}, Decision{Rehearsal: ToEnd, Fence: true}},
		"tracked":             {Situation{Mode: Allow, Reach: inside, Tracked: true}, Decision{Track: true}},
		"tracked, stateful":   {Situation{Mode: Allow, Reach: inside, Tracked: true, Stateful: true}, Decision{Invalidate: true}},
		"allow":               {Situation{Mode: Allow, Reach: outside, Due: true}, Decision{}},
		"deny":                {Situation{Mode: Deny, Reach: inside, Due: true}, Decision{Confine: true}},
		"sample":              {Situation{Mode: Watch, Reach: unknown, Due: true, Unexplored: true}, Decision{Sample: true}},
		"throttled sample":    {Situation{Mode: Watch, Reach: unknown, Due: true, Throttled: true}, Decision{Unchecked: true}},
		"sampled function":    {Situation{Mode: Watch, Reach: unknown, Due: true, Function: true}, Decision{Rehearsal: ToEnd, Unchecked: true}},
		"warn with rules":     {Situation{Mode: Warn, Reach: unknown, Due: true}, Decision{Rehearsal: ToEnd, Sample: true}},
		"between the samples": {Situation{Mode: Warn, Reach: outside}, Decision{}},
	} {
		c.Wrappable = true
		if got := Decide(c.Situation); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestNoHistoryTurnsTheCheckOff(t *testing.T) {
	var s Situation
	flags := []*bool{&s.Writes, &s.Function, &s.Outdated, &s.Wrappable, &s.Stateful, &s.Unrouted, &s.Tracked,
		&s.Unexplored, &s.Lists, &s.Strays, &s.Idle, &s.Slow, &s.Due, &s.Throttled}
	for bits := range 4 << len(flags) {
		s.Mode, s.Reach = Check, analysis.Reach(bits>>len(flags))
		for i, flag := range flags {
			*flag = bits>>i&1 == 1
		}
		d := Decide(s)
		if unproven := s.Reach > analysis.Inside || s.Outdated; unproven != (d.Fence != d.Confine) || d.Wraps() && (!s.Wrappable || s.Stateful) {
			t.Fatalf("%+v: got %+v", s, d)
		}
	}
}

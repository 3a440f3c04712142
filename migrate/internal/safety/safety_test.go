package safety

import (
	"errors"
	"fmt"
	"testing"

	"codis/migrate/position"
)

// healthy returns a verified master m, a replica r in sync, and a disconnected server s whose writes the master has.
func healthy() Group {
	at := position.Copy{ReplID: "new", Offset: 500}
	return Group{Master: "m", Promoted: 5, Migrated: position.Point{ReplID: "old", Offset: 300}, Copies: []Copy{
		{Addr: "m", Keys: 9, At: at, Lineage: position.Lineage{Current: "new", Exact: []position.Point{{ReplID: "old", Offset: 400}}}},
		{Addr: "r", Keys: 9, At: at, InSync: true, Followed: true, Lineage: position.Lineage{Exact: []position.Point{{ReplID: "new", Offset: 500}, {ReplID: "old", Offset: 400}}}},
		{Addr: "s", Keys: 8, At: position.Copy{ReplID: "old", Offset: 400}, Followed: true},
	}}
}

func TestCheck(t *testing.T) {
	type change func(g *Group, m, r, s *Copy)
	down := errors.New("down")
	var (
		same       change = func(*Group, *Copy, *Copy, *Copy) {}
		restarted  change = func(_ *Group, m, _, _ *Copy) { m.Lineage.Current = "" }
		ahead      change = func(_ *Group, _, _, s *Copy) { s.At.Offset = 401 }
		older      change = func(_ *Group, m, r, s *Copy) { m.Format, r.Format, s.Format = 12, 12, 10 }
		foreign    change = func(_ *Group, _, _, s *Copy) { s.Foreign = &Foreign{} }
		otherGroup change = func(_ *Group, _, _, s *Copy) { s.Foreign = &Foreign{Group: 2} }
	)
	fork := func(f Fork) change { return func(_ *Group, _, _, s *Copy) { s.At.Offset, s.Fork = 900, f } }
	resync := Step{Action: Resync, Addr: "s"}
	for name, tc := range map[string]struct {
		change            change
		step              Step
		refusal           error
		keep, dispensable bool
	}{
		"resync a prefix":                  {same, resync, nil, false, false},
		"resync one byte more":             {ahead, resync, nil, true, false},
		"resync an empty server":           {func(_ *Group, _, _, s *Copy) { s.Keys, s.At = 0, position.Copy{} }, resync, nil, false, false},
		"resync direct writes":             {func(_ *Group, _, _, s *Copy) { s.OwnWrites = true }, resync, nil, true, false},
		"resync from a restarted master":   {restarted, resync, ErrUnverified, false, false},
		"resync during a promotion":        {func(g *Group, _, _, _ *Copy) { g.Promoting = true }, resync, ErrUnverified, false, false},
		"resync foreign data":              {foreign, resync, ErrForeign, true, false},
		"resync foreign data on request":   {foreign, Step{Action: Resync, Addr: "s", Force: true}, nil, true, true},
		"resync an older version":          {older, resync, ErrIncompatible, false, false},
		"resume an older version":          {func(g *Group, m, r, s *Copy) { older(g, m, r, s); s.Resumes = true }, resync, nil, false, false},
		"resync Valkey 9 from Redis 8":     {func(_ *Group, m, _, s *Copy) { m.Format, s.Format = 12, 80 }, resync, ErrIncompatible, false, false},
		"resync Valkey 9 from Redis 7.2":   {func(_ *Group, m, _, s *Copy) { m.Format, s.Format = 11, 80 }, resync, nil, false, false},
		"a loss of only expiries":          {fork(Fork{Measured: true, Bytes: 500}), resync, nil, false, true},
		"a small loss":                     {fork(Fork{Measured: true, Writes: 1, Bytes: smallLoss}), resync, nil, true, true},
		"a large loss":                     {fork(Fork{Measured: true, Writes: 1, Bytes: smallLoss + 1}), resync, nil, true, false},
		"a small forced loss":              {fork(Fork{Measured: true, Forced: true, Writes: 1, Bytes: 30}), resync, nil, true, false},
		"an unknown loss":                  {fork(Fork{Exists: true}), resync, nil, true, false},
		"after promoting a diverged copy":  {func(_ *Group, _, _, s *Copy) { s.Fork = Fork{Forced: true, Incomparable: true} }, resync, nil, true, false},
		"promote foreign data":             {foreign, Step{Action: Promote, Addr: "s"}, ErrForeign, false, false},
		"force unknown data":               {foreign, Step{Action: Promote, Addr: "s", Force: true}, nil, true, false},
		"force another group's data":       {otherGroup, Step{Action: Promote, Addr: "s", Force: true}, ErrForeign, true, false},
		"force a complete replica":         {same, Step{Action: Promote, Addr: "r", Force: true}, nil, false, false},
		"force while the master is down":   {func(_ *Group, m, _, _ *Copy) { m.Err = down }, Step{Action: Promote, Addr: "r", Force: true}, nil, true, false},
		"spread above an older version":    {older, Step{Action: Promote, Addr: "r", Optional: true}, ErrIncompatible, false, false},
		"upgrade above an older version":   {older, Step{Action: Promote, Addr: "r"}, nil, false, false},
		"spread while a server is down":    {func(_ *Group, _, _, s *Copy) { s.Err = down }, Step{Action: Promote, Addr: "r", Optional: true}, down, false, false},
		"detach a prefix":                  {same, Step{Action: Detach, Addr: "s", Replicas: 1}, nil, false, false},
		"detach the only replica in sync":  {same, Step{Action: Detach, Addr: "r", Replicas: 1}, ErrBehind, false, false},
		"detach without a master":          {restarted, Step{Action: Detach, Addr: "r"}, ErrUnverified, true, false},
		"detach by force without a master": {restarted, Step{Action: Detach, Addr: "r", Force: true}, nil, true, false},
		"detach an uncompared server":      {func(_ *Group, _, _, s *Copy) { s.Err, s.Followed = down, false }, Step{Action: Detach, Addr: "s"}, nil, true, false},
		"stop next to an incomplete AOF":   {func(_ *Group, m, _, _ *Copy) { m.NotDurable = down }, Step{Action: Stop, Addr: "r"}, down, false, false},
		"delete a redundant directory":     {same, Step{Action: DeleteDirectory, Since: 6}, nil, false, false},
		"delete after a promotion":         {same, Step{Action: DeleteDirectory, Since: 4}, nil, true, false},
		"delete without a master":          {restarted, Step{Action: DeleteDirectory, Since: 6}, nil, true, false},
		"delete a group with keys":         {same, Step{Action: DeleteGroup}, nil, true, false},
		"delete keys after a failover":     {func(g *Group, _, _, _ *Copy) { g.RolledBack = true }, Step{Action: DeleteMigrated, Since: 4}, nil, false, false},
		"delete keys after a rollback":     {func(g *Group, _, _, _ *Copy) { g.RolledBack, g.Migrated.Offset = true, 401 }, Step{Action: DeleteMigrated, Since: 4}, nil, true, false},
		"delete keys without a master":     {restarted, Step{Action: DeleteMigrated}, ErrUnverified, false, false},
	} {
		g := healthy()
		tc.change(&g, &g.Copies[0], &g.Copies[1], &g.Copies[2])
		if v := Check(g, tc.step); !errors.Is(v.Refusal, tc.refusal) || v.Keep != tc.keep || v.Dispensable != tc.dispensable {
			t.Errorf("%s: got %v, keep %v, dispensable %v; want %v, %v, %v", name, v.Refusal, v.Keep, v.Dispensable, tc.refusal, tc.keep, tc.dispensable)
		}
	}
}

func TestCheckNamesRemainingAndLostCopies(t *testing.T) {
	g := healthy()
	g.Copies[0].Err, g.Copies[1].Age = errors.New("down"), -1
	v := Check(g, Step{Action: Promote, Addr: "r", Force: true})
	if got, want := fmt.Sprint(v.Remain, v.Lost), "[r: 9 keys, current s: 8 keys, as of 0s ago] [m: unreachable or loading, last seen with 9 keys, as of 0s ago]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

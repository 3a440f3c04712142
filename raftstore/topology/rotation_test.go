package topology

import (
	"slices"
	"strings"
	"testing"
)

func TestServerPasswordRotation(t *testing.T) {
	s := managedPair(t)
	s = mustApply(t, s, LayoutSet{Layout: Layout{Password: "old-value"}})
	s = mustApply(t, s, GroupAuth{Group: 1, Auth: &Credentials{Password: "old-value"}})
	s = mustApply(t, s, GroupAuth{Group: 2, Auth: &Credentials{Password: "external"}})
	before := s
	s = mustApply(t, s, RotationBegin{Kind: SecretServers, New: "new-value"})
	s = mustApply(t, s, RotationBegin{Kind: SecretServers, New: "ignored"})
	for _, want := range []struct {
		step     RotationStep
		login    string
		accepted []string
	}{
		{RotationAdding, "old-value", []string{"old-value", "new-value"}},
		{RotationSwitching, "new-value", []string{"old-value", "new-value"}},
		{RotationRetiring, "new-value", []string{"new-value"}},
		{RotationDone, "new-value", []string{"new-value"}},
	} {
		r := s.Rotations.Servers
		if r.Step != want.step || s.Groups[1].Auth.Password != want.login || !slices.Equal(s.ServerPasswords(), want.accepted) {
			t.Fatalf("got %+v, %+v and %q, want %+v", r, s.Groups[1].Auth, s.ServerPasswords(), want)
		}
		if r.Running() {
			advance := RotationAdvance{Kind: SecretServers, Epoch: r.Epoch}
			s = mustApply(t, s, advance)
			if _, outcome := Apply(s, s.Epoch+1, Command{Body: advance}); outcome.Code != CodeStale {
				t.Fatalf("a deposed leader's repetition of the step %s: got %+v, want STALE", r.Step, outcome)
			}
		}
	}
	if s.Groups[2].Auth.Password != "external" || before.Groups[1].Auth.Password != "old-value" {
		t.Error("the rotation changed an external group or a published state")
	}
	if _, outcome := Apply(s, s.Epoch+1, Command{Body: LayoutSet{Layout: before.Fleet.Layout}}); outcome.Code != CodeStale {
		t.Errorf("a layout with the old password: got %+v, want STALE", outcome)
	}
	s = mustApply(t, s, ManagedAdd{Server: ManagedServer{ID: "d", Node: "n3", Addr: "z:1", Group: 3, Phase: ServerNew}})
	s = mustApply(t, s, GroupAdd{ID: 3, Servers: []Server{{Addr: "z:1"}}, Auth: &Credentials{Password: "old-value"}})
	if text := mustEncode(t, s); strings.Contains(text, "old-value") {
		t.Errorf("the state has the old password, although only a late command named it: %s", text)
	}
}

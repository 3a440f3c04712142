package topology_test

import (
	"math/rand/v2"
	"strings"
	"testing"

	"codis/raftstore/topology"
)

func TestUpgradedClusterOnlySuggestsRules(t *testing.T) {
	s := threeGroups(t).State()
	if !s.AutoRules() {
		t.Error("a new cluster adds no rules")
	}
	old := *s
	old.Format = 7
	raised, _ := topology.Apply(&old, old.Epoch+1, topology.Command{Body: topology.FormatRaise{Format: topology.StateFormat}})
	if old.AutoRules() || raised.AutoRules() || raised.Format != topology.StateFormat {
		t.Errorf("an upgraded cluster of format %d has colocate %s", raised.Format, raised.Settings.Text("colocate"))
	}
}

func TestFormatsOfRuleCommands(t *testing.T) {
	plain, former := topology.Rule{Prefixes: []string{"a"}}, topology.Rule{Replaces: []topology.FormerRule{{}}}
	exact, auto := topology.Rule{Prefixes: []string{"a{}"}}, topology.Rule{Auto: new(topology.Automatic)}
	for want, bodies := range map[topology.Format][]topology.Body{
		6: {topology.RuleAdd{Rule: plain}, topology.RuleDel{}, topology.RulesImport{Rules: []topology.Rule{plain}}},
		7: {topology.RuleAdd{Rule: plain, Replace: true}, topology.RuleAdd{Rule: former}, topology.RulesImport{Rules: []topology.Rule{former}}},
		8: {topology.RuleAdd{Rule: exact}, topology.RuleAdd{Rule: auto}, topology.RuleDel{Decline: true}, topology.RulesImport{Rules: []topology.Rule{plain, exact}}},
	} {
		for _, body := range bodies {
			if got := (topology.Command{Body: body}).Needs(); got != want {
				t.Errorf("%+v needs format %d, want %d", body, got, want)
			}
		}
	}
}

// TestExactPrefixes compares the placement's binary search with a linear one, on characters that sort on both sides of a brace.
func TestExactPrefixes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	word := func(letters string) (w string) {
		for range 1 + random.IntN(3) {
			w += string(letters[random.IntN(len(letters))])
		}
		return w
	}
	for range 300 {
		s := new(topology.State)
		for range 12 {
			r := topology.Rule{Name: word("abcdefgh"), Prefixes: []string{word("az|") + []string{"", topology.Exact, topology.Exact}[random.IntN(3)]}}
			if s.CheckRule(r) == nil {
				s.Rules = append(s.Rules, r)
			}
		}
		for range 50 {
			key, want := word("az|{"), (*topology.Rule)(nil)
			for i, r := range s.Rules {
				if r.Prefixes[0] == key+topology.Exact || strings.HasPrefix(key, r.Prefixes[0]) {
					want = &s.Rules[i]
				}
			}
			_, got := s.Placement().Locate(0, []byte(key))
			if covering := s.Placement().Covering(0, []byte(key)); got != want || covering != nil && !strings.HasPrefix(key, covering.Prefixes[0]) {
				t.Fatalf("%q under %v: got %v and %v, want %v", key, s.Rules, got, covering, want)
			}
		}
	}
}

func TestAutomaticRuleRunsBetweenBatches(t *testing.T) {
	m := threeGroups(t)
	moves := []topology.SlotMove{{End: 9, From: 1, To: 2}}
	m.Must(topology.JobCreate{Kind: topology.JobMigrate, Moves: moves})
	job := m.State().Epoch
	own := topology.Rule{Name: "r", DB: new(0), Prefixes: []string{"a"}}
	auto := own
	auto.Auto = new(topology.Automatic)
	want := func(code topology.Code, body topology.Body) {
		t.Helper()
		if _, outcome := topology.Apply(m.State(), m.State().Epoch+1, topology.Command{Body: body}); outcome.Code != code {
			t.Fatalf("%+v: got %v, want code %q", body, outcome.Err(), code)
		}
	}
	want(topology.CodeBusy, topology.RuleAdd{Rule: own})
	m.Must(topology.SlotsCopy{Job: job, Moves: moves})
	batch := m.State().Epoch
	want(topology.CodeBusy, topology.RuleAdd{Rule: auto})
	m.Must(topology.SlotsRelease{Job: job, Epoch: batch})
	want(topology.CodeBusy, topology.RuleAdd{Rule: auto})
	m.Must(topology.SlotsCleaned{Job: job, Epoch: batch})
	m.Must(topology.RuleAdd{Rule: auto})
	want(topology.CodeStale, topology.SlotsCopy{Job: job, Moves: moves})
	if err := m.State().CheckInvariants(); err != nil {
		t.Error(err)
	}
}

func TestOlderClustersKeepTheirDefaults(t *testing.T) {
	s := threeGroups(t).State()
	if s.Setting("transactions") != "batch" || s.Setting("script-keys") != "check" {
		t.Errorf("a new cluster has %v", s.PortableSettings())
	}
	old := *s
	old.Format, s = 8, &old
	for _, step := range []struct {
		body         topology.Body
		code         topology.Code
		transactions string
		stored       int
	}{
		{topology.SettingSet{Name: "transactions", Value: "batch"}, topology.CodeUpgrade, "one-slot", 0},
		{topology.SettingSet{Name: "transactions", Value: "split"}, "", "split", 1},
		{topology.SettingSet{Name: "transactions", Value: "one-slot"}, "", "one-slot", 0}, // as older nodes store it
		{topology.FormatRaise{Format: 9}, "", "one-slot", 2},
		{topology.SettingSet{Name: "transactions", Value: "batch"}, "", "batch", 1},
	} {
		var outcome topology.Outcome
		s, outcome = topology.Apply(s, s.Epoch+1, topology.Command{Body: step.body})
		if outcome.Code != step.code || s.Setting("transactions") != step.transactions || s.Setting("script-keys") != "warn" || len(s.Settings) != step.stored {
			t.Fatalf("%+v: got %v and the settings %v", step, outcome.Err(), s.Settings)
		}
	}
}

package parts

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// TestMutants checks that each scenario passes with the real Copy and fails once its rule from SAFETY.md is broken.
func TestMutants(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]struct {
		mutate   func(c *Copy)
		scenario func(p *pair, mutate func(*Copy)) (violation string)
	}{
		"K1 the copy is not verified":                  {func(c *Copy) { c.exists, c.value.(*elements).volatile = false, true }, evictionScenario},
		"K2 a write with an unknown effect is ignored": {func(c *Copy) { c.lost, c.value = nil, &elements{typeCommands: kinds["hash"], copied: true} }, recreationScenario},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if violation := m.scenario(newPair(t, kindsOfKeys[0].fill), func(*Copy) {}); violation != "" {
				t.Errorf("without the mutation: %s", violation)
			}
			if violation := m.scenario(newPair(t, kindsOfKeys[0].fill), m.mutate); violation == "" {
				t.Error("the mutant was not caught")
			}
		})
	}
}

// evictionScenario evicts the copy, so that a later write would recreate it with only one field.
func evictionScenario(p *pair, mutate func(*Copy)) string {
	return p.scenario(mutate, func() {
		p.do(p.To, "DEL", "k")
		p.do(p.From, "HSET", "k", "f1", "new")
	})
}

// recreationScenario deletes the key and recreates it with different fields.
func recreationScenario(p *pair, mutate func(*Copy)) string {
	return p.scenario(mutate, func() {
		p.do(p.From, "DEL", "k")
		p.do(p.From, "EVAL", strings.ReplaceAll(kindsOfKeys[0].fill, "'f'", "'g'"), "1", "k")
	})
}

// scenario copies a key, triggers an event, and describes any difference if the copy is accepted.
func (p *pair) scenario(mutate func(*Copy), event func()) string {
	p.Helper()
	c := p.copy()
	p.round(c)
	event()
	p.sync()
	mutate(c)
	_, err := c.Round(p.Context(), p.Servers)
	if err == nil {
		err = c.Finish(p.Context(), p.Servers)
	}
	if errors.Is(err, ErrAgain) {
		return ""
	}
	if got, want := p.digest(p.To), p.digest(p.From); err != nil || got != want {
		return fmt.Sprintf("%v: got %s, want %s", err, got, want)
	}
	return ""
}

package parts

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// TestMutants: each rule of SAFETY.md that is broken is missed. What is wrong then is told by the story of the rule, which
// finds nothing wrong with a copy as it is.
func TestMutants(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]struct {
		rule  func(c *Copy)
		story func(p *pair, rule func(*Copy)) (wrong string)
	}{
		"K1 the copy is not verified":      {func(c *Copy) { c.exists, c.value.(*elements).volatile = false, true }, storyOfAnEviction},
		"K2 a write that can't be told is": {func(c *Copy) { c.lost, c.value = nil, &elements{how: kinds["hash"], copied: true} }, storyOfAnotherValue},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if wrong := m.story(newPair(t, kindsOfKeys[0].fill), func(*Copy) {}); wrong != "" {
				t.Errorf("as it is: %s", wrong)
			}
			if wrong := m.story(newPair(t, kindsOfKeys[0].fill), m.rule); wrong == "" {
				t.Error("the mutant was not caught")
			}
		})
	}
}

// storyOfAnEviction: the target evicts the copy, and a field that is written later makes a new one, of that field alone.
func storyOfAnEviction(p *pair, rule func(*Copy)) string {
	return p.story(rule, func() {
		p.do(p.To, "DEL", "k")
		p.do(p.From, "HSET", "k", "f1", "new")
	})
}

// storyOfAnotherValue: the key is deleted, and made anew with other fields.
func storyOfAnotherValue(p *pair, rule func(*Copy)) string {
	return p.story(rule, func() {
		p.do(p.From, "DEL", "k")
		p.do(p.From, "EVAL", strings.ReplaceAll(kindsOfKeys[0].fill, "'f'", "'g'"), "1", "k")
	})
}

// story copies a key to which something happens, and says what is wrong with the copy if it counts.
func (p *pair) story(rule func(*Copy), happens func()) string {
	p.Helper()
	c := p.copy()
	if _, err := c.Round(p.Context(), p.Servers); err != nil {
		p.Fatal(err)
	}
	happens()
	p.reached()
	rule(c)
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

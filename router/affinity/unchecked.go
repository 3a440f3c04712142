package affinity

import (
	"maps"
	"strings"
	"sync"

	"codis/raftstore/topology"
)

// kindUnchecked marks the entries of Recorder.Unchecked. They are never saved, because a later sample removes them.
const kindUnchecked topology.AffinityKind = "unchecked"

// maxKnownScripts is the maximum number of scripts that scriptChecks tracks.
const maxKnownScripts = 8192

// Script is a script's SHA1 or a function's name, in a database.
type Script struct {
	Name string
	DB   int
}

// scriptChecks tracks which scripts have run on a node, and whether any of their calls was checked.
type scriptChecks struct {
	mu      sync.Mutex
	checked map[Script]bool
}

// Ran records a call of a script.
func (c *scriptChecks) Ran(s Script, checked bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.checked == nil {
		c.checked = map[Script]bool{}
	}
	if _, known := c.checked[s]; !known && len(c.checked) >= maxKnownScripts {
		for other, done := range c.checked { // a checked script never evicts an unchecked one
			if done || !checked {
				delete(c.checked, other)
				break
			}
		}
		if len(c.checked) >= maxKnownScripts {
			return
		}
	}
	c.checked[s] = c.checked[s] || checked
}

// Unchecked returns the scripts that have run, but have never been checked.
func (c *scriptChecks) Unchecked() (r Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s, checked := range c.checked {
		if !checked {
			r = r.With(Use{Kind: kindUnchecked, Keys: []Key{{DB: s.DB}}, Script: s.Name})
		}
	}
	return r
}

func (c *scriptChecks) forgetUnchecked() {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.checked, func(_ Script, checked bool) bool { return !checked })
}

// Finish records a sample. complete is false if some of the script's commands were not seen.
func (r *Recorder) Finish(run *ScriptRun, complete bool) {
	use, strayed := run.Use()
	if strayed {
		r.Observe(use)
	} else if ruled := (Use{topology.AffinityRuled, append(run.ruled, use.Keys...), use.Script}); run.ruled != nil && run.placement != nil && !ruled.HasExactRule(run.placement) {
		r.Observe(ruled)
	}
	r.Ran(Script{use.Script, use.Keys[0].DB}, complete || strayed)
}

// uncheckedSuggestion reports scripts whose keys are unknown. No rule is suggested, because most need none.
func uncheckedSuggestion(a topology.Affinity) Suggestion {
	return Suggestion{Scripts: a.Scripts, Reason: "script " + strings.Join(a.Scripts, ", ") + " has run, but could not be checked for undeclared keys",
		Advice: "verify that it uses only the slots of its declared keys, or add a rule for its database"}
}

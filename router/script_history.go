package router

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
)

const (
	// maxKnownBytes bounds the estimated memory of a loop's known scripts. Each costs knownCost and four times its text.
	maxKnownBytes = 32 << 20
	knownCost     = 8 << 10
	// maxHistories bounds the histories of one script, and the losses of one history.
	maxHistories = 1024
	// These bytes start the keys of knownScripts.byText that are not a script's text. No valid script starts with one.
	unknownTag, libraryTag = 0, 1
)

// knownScripts holds the scripts and libraries that a loop has analyzed.
type knownScripts struct {
	// byText is indexed by a script's or library's text, and bySHA by what clients have sent with EVALSHA.
	byText, bySHA map[string]*knownScript
	bytes         int
	catalog       *command.Catalog
	// flushes is the number of SCRIPT FLUSH commands that the loop has noticed, the last one at flushedAt.
	flushes   uint64
	flushedAt int64
	// cached counts the scripts whose wrappers the loop has loaded since then.
	cached int
}

// knownScript is a script or library.
type knownScript struct {
	*scripts.Source
	histories map[historyKey]*history
	// calls counts the recent calls. wrapped counts the calls and rehearsals in a wrapper.
	calls, wrapped int
	// cached is set once the servers keep its wrapper.
	cached bool
	// needsOneServer is set once a call has failed halfway across groups.
	needsOneServer bool
}

type historyKey struct {
	function, user string
	db             int
}

// history is what earlier calls have shown about a script or function. It only makes calls fail less often: the check does not depend on it.
type history struct {
	shapes map[shapeKey]*shape
	// anchor is the first key that the last call without declared keys has used.
	anchor []byte
	// busy is set once a rehearsal has used an undeclared key. slow is set if the last one was slow.
	busy, slow bool
	// lists is set if a call has run KEYS or SCAN, and listsLate if its rehearsal had not shown the pattern.
	lists, listsLate bool
	// selects is set if a call has used another database.
	selects bool
	// stray is the last use of keys outside the scope.
	stray affinity.Use
	// losses holds, by keyFamily, the calls that were stopped after a write although a rehearsal or dry run had passed.
	losses map[string]*affinity.ScriptRun
	// recordAt is when a proven call next records the rules that it depends on.
	recordAt int64
}

// refresh drops what a new command catalog or a SCRIPT FLUSH has outdated.
func (k *knownScripts) refresh(l *loop) {
	if catalog := l.r.commands.Catalog(); k.byText == nil || catalog != k.catalog {
		k.byText, k.bySHA, k.bytes, k.catalog = map[string]*knownScript{}, map[string]*knownScript{}, 0, catalog
	}
	if flushes := l.r.scripts.Flushes(); flushes != k.flushes {
		k.flushes, k.flushedAt, k.cached = flushes, l.now, 0
		clear(k.bySHA)
	}
}

// get returns the entry for a key of byText, and analyzes the text if there is none.
func (k *knownScripts) get(key, text []byte, analyze func([]byte, *command.Catalog) *scripts.Source) *knownScript {
	if found := k.byText[string(key)]; found != nil {
		return found
	}
	if k.bytes > maxKnownBytes { // one-off scripts must not displace those in use
		k.bytes = 0
		clear(k.bySHA)
		maps.DeleteFunc(k.byText, func(key string, s *knownScript) bool {
			if s.calls /= 2; s.calls == 0 || k.bytes > maxKnownBytes/2 {
				return true
			}
			k.bytes += knownCost + 4*len(key)
			return false
		})
	}
	added := &knownScript{Source: analyze(text, k.catalog)}
	k.byText[string(key)], k.bytes = added, k.bytes+knownCost+4*len(key)
	return added
}

// unknown returns the entry for a script or function whose code is unavailable.
func (k *knownScripts) unknown(name []byte) *knownScript {
	return k.get(append([]byte{unknownTag}, name[:min(len(name), 256)]...), nil, scripts.NewScript)
}

// script returns the entry for EVAL or EVALSHA.
func (k *knownScripts) script(l *loop, r *affinity.Request) *knownScript {
	text, bySHA := r.Args[1], r.Cmd.Flags.Has(command.FlagScript)
	if bySHA {
		if found := k.bySHA[string(text)]; found != nil {
			return found
		}
		text = l.r.scripts.Text(string(text))
	}
	if text == nil || len(text) > scripts.MaxBytes || len(text) > 0 && text[0] <= libraryTag {
		return k.unknown(r.Args[1])
	}
	found := k.get(text, text, scripts.NewScript)
	if bySHA && found.SHA == string(r.Args[1]) {
		k.bySHA[found.SHA] = found
	}
	return found
}

func (k *knownScript) history(key historyKey) *history {
	if found := k.histories[key]; found != nil {
		return found
	}
	if k.histories == nil || len(k.histories) >= maxHistories {
		k.histories = map[historyKey]*history{}
	}
	k.histories[key] = new(history)
	return k.histories[key]
}

// strays reports whether the last stray keys have no rule, or one that covers no similar keys.
func (h *history) strays(p *topology.Placement) bool {
	return len(h.stray.Keys) > 0 && (h.stray.Slot(p) == everySlot || h.stray.HasExactRule(p))
}

// keyFamily returns the start of a call's first key, which is likely to identify the application.
func keyFamily(r *affinity.Request) []byte {
	key := firstKey(r)
	if end := bytes.IndexAny(key, ":{0123456789"); end >= 0 {
		return key[:end]
	}
	return key
}

// newRun returns the evaluation of a report on the call.
func (c *scriptCall) newRun(report *scripts.Report) *affinity.ScriptRun {
	l := c.g.l
	run := affinity.NewScriptRun(l.table.Placement, c.Request)
	if len(c.Keys) == 0 && c.g.routesByAnchor() && (!report.Stopped || c.Anchor == nil) {
		run.AdoptFirstKey()
	}
	run.Included = [][]byte{}
	run.AccessAll(l.r.commands.Catalog(), report.Commands)
	if anchor := run.Anchor(); anchor != nil {
		c.history.anchor = anchor
	}
	c.history.selects = c.history.selects || slices.ContainsFunc(report.Commands, isSelect)
	return run
}

// noteStray records a run that has left its scope. If the script takes the rest of a key's name from its data, it widens the run to
// that key's prefix: with a rule for one key, the next call would stray again.
func (c *scriptCall) noteStray(run *affinity.ScriptRun) {
	use, _ := run.Use()
	c.shape.rehearsals, c.history.stray = strayRehearsals, affinity.Use{Keys: []affinity.Key{use.Keys[0], use.Keys[len(use.Keys)-1]}}
	if !c.entry.Writes || len(affinity.NewDemand(use, affinity.Origin{}).Objects) > 0 {
		return
	}
	last := use.Keys[len(use.Keys)-1]
	for n := range c.entry.Names(c.Inputs()) {
		if !n.Whole && len(n.Head) > 0 && last.DB == c.DB && bytes.HasPrefix(last.Name, n.Head) && !bytes.ContainsAny(last.Name, `{*?[\`) {
			run.AccessAll(nil, [][][]byte{{[]byte("keys"), bytes.Clone(n.Head)}})
		}
	}
}

// recordProof records the rules that a proven call depends on, so that deleting them is refused.
func (c *scriptCall) recordProof() {
	c.history.recordAt = c.g.l.now + sampleInterval
	run := affinity.NewScriptRun(c.g.l.table.Placement, c.Request)
	for n := range c.entry.Names(c.Inputs()) {
		run.AccessAll(nil, [][][]byte{{[]byte("get"), bytes.Clone(n.Head)}})
	}
	c.g.l.r.affinities.Finish(run, true)
}

// conclude records a run, and asks for a rule if it has left its scope. It returns the pending demand, or the error that explains why there
// will be no rule. Both are nil if none is needed.
func (c *colocator) conclude(s *session, origin affinity.Origin, run *affinity.ScriptRun, complete bool) (*ruleCall, error) {
	l := c.l
	use, strayed := run.Use()
	if !strayed {
		l.r.affinities.Finish(run, complete)
		return nil, nil
	}
	l.r.affinities.Ran(affinity.Script{Name: use.Script, DB: use.Keys[0].DB}, true)
	if !l.r.automatic() {
		l.r.affinities.ObserveWithin(use, s.login.account)
		return nil, l.locator.advise(use, strayError(use))
	}
	d := affinity.NewDemand(use, origin)
	switch call, reason := c.request(d, use); {
	case reason == nil, errors.Is(reason, affinity.ErrPlaced): // in the second case, it has got its rule meanwhile
		c.count(s, origin, use, nil)
		return call, nil
	case errors.Is(reason, errRulePending):
		return nil, reason
	default:
		c.count(s, origin, use, reason)
		return nil, c.explain(strayError(use), use, d, reason)
	}
}

// strayError returns the error for a script that has left its scope with the last of its keys.
func strayError(use affinity.Use) error {
	what := "the whole database"
	switch key := use.Keys[len(use.Keys)-1]; {
	case key.Prefix && len(key.Name) > 0:
		what = fmt.Sprintf("the keys that start with %.64q", key.Name)
	case key.Name != nil && !key.Prefix:
		what = fmt.Sprintf("the undeclared key %.64q", key.Name)
	}
	return fmt.Errorf("CROSSSLOT the script uses %s outside its slot: use a common hash tag", what)
}

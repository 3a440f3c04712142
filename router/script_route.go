package router

import (
	"slices"

	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/scripts"
)

// place finds the slot of a script call outside a transaction, and sets the Keys and Anchor that determine it. If placed is false, the
// call waits, has failed or runs across groups, and the caller must stop and return taken as its result.
func (g *scriptGuard) place(s *session, r *affinity.Request) (slot int, placed, taken bool) {
	l := g.l
	slot, err := l.locator.locate(r)
	if slot == everySlot && l.scriptMode() != scripts.Deny {
		c, taken := g.lookUp(s, r)
		if c == nil {
			return slot, false, taken
		}
		if g.narrow(r); r.Slot(l.table.Placement) == everySlot && c.mayRelay() {
			return slot, l.table.OneGroup, !l.table.OneGroup && c.startRelay(nil)
		}
	} else if err == nil {
		g.narrow(r)
	}
	if len(r.Keys) == 0 {
		r.Anchor = g.anchorOf(s, r)
	}
	if slot, err = l.locator.admit(s, r); err != nil {
		return slot, false, s.failOrWait(r.Cmd, err)
	}
	return slot, true, false
}

// lookUp returns a call with its code, which it may have to get from any master. A script that does not exist must get no rule. If the
// result is nil, the caller must stop and return taken as its result.
func (g *scriptGuard) lookUp(s *session, r *affinity.Request) (_ *scriptCall, taken bool) {
	srv := g.l.healthyMaster()
	if srv == nil {
		if srv, taken = s.anyMaster(r.Cmd); srv == nil {
			return nil, taken
		}
	}
	b, err := s.connection(srv, &readingCommand)
	if err != nil {
		s.failAt(r.Cmd, srv, err)
		return nil, true
	}
	c, now := &scriptCall{Request: r, g: g, s: s, b: b}, scripts.Situation{Mode: scripts.Check, Function: isFunction(r)}
	switch missing, ready := c.findCode(&now); {
	case !ready:
		return nil, false
	case missing != "" && g.l.table.Limits.CheckScripts:
		s.respond(r.Cmd, []byte(missing))
		return nil, true
	case !now.Function: // identify skips this if script-keys is allow
		c.script = g.known.script(g.l, r)
		c.entry = c.script.Code.Entry("")
	}
	return c, false
}

// readingCommand selects the connection for a step that writes nothing.
var readingCommand = command.Command{Flags: command.FlagReadonly}

// narrow removes the entries of KEYS that a call does not use as keys from r.Keys, so that they need no rule.
func (g *scriptGuard) narrow(r *affinity.Request) {
	l, mode, p := g.l, g.l.scriptMode(), g.l.table.Placement
	spans := len(r.Keys) > 1 && r.Slot(p) == everySlot
	// In a call that has one slot, an entry with a hash tag or a rule may be meant to choose the server.
	mayGo := func(at int) bool {
		_, rule := p.Locate(r.DB, r.Args[at])
		return spans || rule == nil && !looksTagged(r.Args[at])
	}
	if mode == scripts.Allow || mode == scripts.Deny || !slices.ContainsFunc(r.Keys, mayGo) {
		return
	}
	entry, call := g.entryOf(r), r.Inputs()
	if entry == nil {
		return
	}
	goes := func(at int) bool { return mayGo(at) && entry.UseOf(call, at-3) != analysis.Used }
	isNumber := func(at int) bool { return len(r.Args[at]) > 0 && entry.UseOf(call, at-3) == analysis.Doubtful }
	switch {
	case slices.ContainsFunc(r.Keys, func(at int) bool { return !goes(at) }):
		if len(r.Keys) > 1 {
			r.Keys = slices.DeleteFunc(r.Keys, goes)
		}
	case slices.ContainsFunc(r.Keys, isNumber):
	case entry.HasKeys() && l.table.Limits.CheckScripts && (spans || !entry.UsesOnlyDeclared()): // unchecked, its keys may be stranded here
		r.Keys = r.Keys[:0]
	default:
		r.Keys = r.Keys[:1]
	}
}

// entryOf returns what is known about the code of a call without asking a server, or nil if the fence could not check the call.
func (g *scriptGuard) entryOf(r *affinity.Request) *analysis.Entry {
	if g.known.refresh(g.l); !isFunction(r) {
		return g.known.script(g.l, r).Code.Entry("")
	}
	if f := findFunction(g.functions, r.Args[1]); f != nil {
		if library, entry := f.analyze(&g.known); !library.Code.Stateful {
			return entry
		}
	}
	return nil
}

// doubts returns the reach that the entries which narrow has removed give a call. A dry run shows whether a number is a key after all.
func (c *scriptCall) doubts() (reach analysis.Reach) {
	call, kept := c.Inputs(), c.Keys
	for i := 0; i < len(call.Keys) && len(c.Keys) < len(call.Keys); i++ {
		switch {
		case len(kept) > 0 && kept[0] == i+3:
			kept = kept[1:]
		case c.entry.UseOf(call, i) == analysis.Unused:
		case len(call.Keys[i]) > 0:
			return analysis.Outside
		default:
			reach = analysis.Unknown
		}
	}
	return reach
}

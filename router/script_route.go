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
	case missing != "" && g.l.scriptMode() == scripts.Check:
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

// inputsOf returns the KEYS and ARGV of a script call.
func inputsOf(r *affinity.Request) analysis.Call {
	n := 0
	for _, digit := range r.Args[2] { // AppendKeys has verified the number
		n = 10*n + int(digit-'0')
	}
	return analysis.Call{Keys: r.Args[3 : 3+n], Args: r.Args[3+n:]}
}

// narrow removes the entries of KEYS that a call does not use as keys from r.Keys, so that they need no rule. The entries of a call in one
// slot stay unless none is used, because they may be meant to choose the server.
func (g *scriptGuard) narrow(r *affinity.Request) {
	l, mode := g.l, g.l.scriptMode()
	if len(r.Keys) == 0 || mode == scripts.Allow || mode == scripts.Deny {
		return
	}
	var entry *analysis.Entry
	if g.known.refresh(l); !isFunction(r) {
		entry = g.known.script(l, r).Code.Entry("")
	} else if f := findFunction(g.functions, r.Args[1]); f != nil {
		if library, own := f.analyze(&g.known); !library.Code.Stateful {
			entry = own
		}
	}
	if entry == nil {
		return
	}
	call, p := inputsOf(r), l.table.Placement
	isUsed := func(at int) bool { return entry.UseOf(call, at-3) == analysis.Used }
	isNumber := func(at int) bool { return len(r.Args[at]) > 0 && entry.UseOf(call, at-3) == analysis.Doubtful }
	anchors := entry.HasKeys() && l.table.Limits.CheckScripts // otherwise its keys may be stranded where the entries are
	switch spans := len(r.Keys) > 1 && r.Slot(p) == everySlot; {
	case slices.ContainsFunc(r.Keys, isUsed):
		if spans {
			r.Keys = slices.DeleteFunc(r.Keys, func(at int) bool { return !isUsed(at) })
		}
	case slices.ContainsFunc(r.Keys, isNumber):
	case spans && !anchors:
		r.Keys = r.Keys[:1]
	case spans:
		r.Keys = r.Keys[:0]
	case anchors && !entry.UsesOnlyDeclared() && !looksTagged(call.Keys[0]):
		if _, rule := p.Locate(r.DB, call.Keys[0]); rule == nil {
			r.Keys = r.Keys[:0]
		}
	}
}

// doubts returns the reach that the entries which narrow has removed give a call. A dry run shows whether a number is a key after all.
func (c *scriptCall) doubts() (reach analysis.Reach) {
	call, kept := c.inputs(), c.Keys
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

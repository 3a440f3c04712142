package router

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// With script-keys check, a call that is not known to stay in its slot is stopped before it uses another key (COMMANDS N8). A script
// runs inside a fence. A function cannot be wrapped, so the server's ACL confines it, as well as a script that has no fence.

const (
	noScriptText      = "-NOSCRIPT No matching script. Please use EVAL.\r\n"
	otherDatabaseText = "-CROSSSLOT with script-keys check, a function cannot use another database, and neither can a script that uses _G or loadstring\r\n"
	stoppedText       = "; it was stopped there, and its earlier writes remain"
)

// checksScripts reports whether script-keys is check, and a key can be on another server or on its way there.
func (l *loop) checksScripts() bool {
	return l.table.Limits.CheckScripts && (!l.table.OneGroup || len(l.table.Mixed) > 0)
}

// fence returns the rewrite that checks a script call, or nil if it needs none. confine is set if the ACL must restrict the call
// instead. If ready is false, the session is paused.
func (sa *scriptSampler) fence(s *session, b *backend, r *affinity.Request) (_ *rewrite, confine, ready bool) {
	l, schedule, bySHA := sa.l, sa.scheduleOf(r, r.Args[1]), r.Cmd.Flags.Has(command.FlagScript)
	if sa.placesAll(r, schedule) {
		return nil, false, true
	}
	probe, ready := sa.wrapperOf(s, b, r, schedule, true)
	switch {
	case !ready, schedule.compiled == scripts.SyntaxError:
		return nil, false, ready
	case probe == nil && bySHA && l.r.cfg.AskNodes != nil && sa.textOf(r) == nil && !b.scripts.Has(&l.r.scripts, bytes.ToLower(r.Args[1])):
		return constantReply([]byte(noScriptText)), false, true // scriptLoader.find has searched for it
	case probe == nil, schedule.escapes:
		return nil, true, true
	}
	w := &rewrite{frame: probe.Request(r.Args, sa.encodeScope(r, schedule))}
	if len(w.frame) > s.probeLimit() {
		return nil, true, true
	}
	if bySHA && !b.scripts.Has(&l.r.scripts, probe.SHA()) {
		b.scripts.Add(&l.r.scripts, string(probe.SHA()))
		b.sendInternal(string(probe.LoadRequest()))
	}
	call := keepCall(r, schedule)
	w.finish = func(reply []byte) []byte {
		if bytes.HasPrefix(reply, []byte("-NOSCRIPT")) {
			b.scripts.Remove(probe.SHA())
		}
		reply, report := probe.Unwrap(reply, nil)
		if report == nil || len(report.Commands) == 0 {
			return reply
		}
		return sa.stopped(s, call, report.Commands)
	}
	return w, false, true
}

// encodeScope returns the keys that a call may use, in the form for its fence.
func (sa *scriptSampler) encodeScope(r *affinity.Request, schedule *sampleSchedule) []byte {
	t := sa.l.table
	sa.scope = r.AppendScope(sa.scope[:0], t.Placement, r.DB)
	encoded := scripts.AppendScope(nil, r.DB, sa.scope)
	for db := 0; schedule.leaves && db < t.Databases; db++ {
		if db != r.DB {
			encoded = scripts.AppendScope(encoded, db, r.AppendScope(sa.scope[:0], t.Placement, db))
		}
	}
	return encoded
}

// keptCall holds the parts of a script call that are needed to request a rule and build the error if the check stops the script.
type keptCall struct {
	affinity.Request
	id uint64
}

// keepCall copies a call's name and keys.
func keepCall(r *affinity.Request, schedule *sampleSchedule) *keptCall {
	call := &keptCall{affinity.Request{DB: r.DB, Cmd: r.Cmd, Anchor: r.Anchor}, scriptID(r)}
	name := r.Args[1]
	if r.Cmd.Flags.Has(command.FlagScriptText) {
		call.Cmd, name = command.Lookup([]byte("evalsha")), []byte(schedule.sha)
	}
	size := len(name)
	for _, at := range r.Keys {
		size += len(r.Args[at])
	}
	text := append(make([]byte, 0, size), name...)
	call.Args, call.Keys = append(make([][]byte, 0, 2+len(r.Keys)), nil, text), make([]int, len(r.Keys))
	for i, at := range r.Keys {
		text = append(text, r.Args[at]...)
		call.Args, call.Keys[i] = append(call.Args, text[len(text)-len(r.Args[at]):]), 2+i
	}
	return call
}

// stopped handles a script call that was stopped for leaving its scope with the given commands. It requests the rule that they need, and
// returns the error reply for the client.
func (sa *scriptSampler) stopped(s *session, call *keptCall, commands [][][]byte) []byte {
	run := affinity.NewScriptRun(sa.l.table.Placement, &call.Request)
	if len(call.Keys) == 0 && call.Anchor == nil {
		run.AdoptFirstKey()
	}
	run.AccessAll(sa.l.r.commands.Catalog(), commands)
	sa.suspectOf(call.id).calls = suspectCalls
	err := sa.finisherOf(s, call.Cmd, call.id)(run, true)
	switch use, strayed := run.Use(); {
	case err == nil && strayed:
		err = fmt.Errorf("%w, or repeat the call, for which a rule is being added", strayError(use))
	case err == nil && slices.Contains([]string{"flushall", "swapdb"}, string(commands[len(commands)-1][0])):
		err = fmt.Errorf("CROSSSLOT the script runs %s, which would reach only one server", displayName(string(commands[len(commands)-1][0])))
	case err == nil, errors.Is(err, errRulePending):
		err = errors.New("CROSSSLOT the script uses a key outside its slot: use a common hash tag, or repeat the call")
	}
	return resp.AppendError(nil, s.login.redact(err)+stoppedText)
}

// confinedCommands reach only one server, or another database, although the ACL sees no key in them.
var confinedCommands = []string{"keys", "scan", "copy", "randomkey", "dbsize", "flushdb", "flushall", "swapdb", "select", "move"}

// needsACL reports whether a call must be checked, but a fence would not see its commands.
func (sa *scriptSampler) needsACL(r *affinity.Request, schedule *sampleSchedule) bool {
	return sa.l.checksScripts() && (isFunction(r) || schedule.escapes)
}

// changesDatabase reports whether the ACL denies a command of the script because it may reach another database.
func (schedule *sampleSchedule) changesDatabase(args [][]byte) bool {
	return command.OptionIs(args[0], "select") || command.OptionIs(args[0], "move") || command.OptionIs(args[0], "copy") && !schedule.copies
}

// commandRules returns the ACL rules for the confinedCommands that a call may run, if a rehearsal has shown that to be safe.
func (sa *scriptSampler) commandRules(s *session, r *affinity.Request) (rules []string) {
	own := s.rehearsals[callID(r)]
	lists := own != nil && own.lists
	for i, safe := range []bool{lists, lists, sa.scheduleOf(r, r.Args[1]).copies} {
		if name, user := confinedCommands[i], s.login.account; safe && (user == nil || user.MayRun(command.Lookup([]byte(name)))) {
			rules = append(rules, "+"+name)
		} else {
			rules = append(rules, "-"+name)
		}
	}
	return rules
}

// explainConfined returns the rewrite for a call that the ACL confines as the given server user. After a denial, it reads the key from
// the server's ACL LOG, and asks for its rule. The audit is nil if the call cannot hide a denial.
func (sa *scriptSampler) explainConfined(s *session, b *backend, r *affinity.Request, user string) (*rewrite, *aclAudit) {
	schedule := sa.scheduleOf(r, r.Args[1])
	call := keepCall(r, schedule)
	var audit *aclAudit
	if !schedule.raises {
		audit = &aclAudit{user: user, caller: cmp.Or(s.login.account, acl.Unrestricted)}
	}
	return &rewrite{finish: func(reply []byte) []byte {
		switch {
		case isKeyDenial(reply), isCommandDenial(reply):
		case audit != nil && audit.denied:
			reply = []byte(ignoredDenialText)
		default:
			return reply
		}
		sa.suspectOf(call.id).calls = suspectCalls
		sa.l.post(func() {
			if b.state == backendClosed {
				return
			}
			b.request(resp.AppendCommandStrings(nil, "ACL", "LOG"), func(log []byte) {
				if d := scripts.LastDenial(log, user); d.IsKey && (s.login.account == nil || s.login.account.MayRead(string(d.Object))) {
					sa.stopped(s, call, [][][]byte{{[]byte("exists"), d.Object}})
				}
			}).setup = true
		})
		return fmt.Appendf(nil, "%s (with script-keys check, a call may use only the slot of its keys; the next one gets a rule, or an error that names it)\r\n", bytes.TrimSpace(reply))
	}}, audit
}

// keyGlobs returns the ACL patterns for a scope, and the names that it includes. Patterns cannot express an exclusion, so those that
// may match an excluded key are left out.
func keyGlobs(scope topology.Scope) (names [][]byte, globs []string) {
	var excluded []string
	for _, one := range scope {
		glob := acl.EscapeGlob(one.Text)
		switch {
		case one.Excludes && one.Kind == topology.SelectKey: // it has no hash tag
			excluded = append(excluded, one.Text)
			continue
		case one.Excludes:
			return names, globs
		case one.Kind == topology.SelectTag:
			globs = append(globs, "*{"+glob+"}*")
		case one.Kind == topology.SelectPrefix:
			if globs = append(globs, "*{"+glob+"*}*"); !slices.ContainsFunc(excluded, func(key string) bool { return strings.HasPrefix(key, one.Text) }) {
				globs = append(globs, glob+"*")
			}
			continue
		}
		if !slices.Contains(excluded, one.Text) {
			names = append(names, []byte(one.Text))
		}
	}
	return names, globs
}

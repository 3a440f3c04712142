package router

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/cursor"
	"codis/router/internal/routing"
	"codis/router/internal/slowlog"
	"codis/router/resp"
)

// The proxy queues a transaction's commands, and on EXEC sends them in one write on the shared connection, so no other command can
// interleave (COMMANDS T1, T2). Each command is a separate request, but only the reply to EXEC goes to the session.

const (
	queuedText    = "+QUEUED\r\n"
	nestedText    = "-ERR MULTI calls can not be nested\r\n"
	noMultiText   = "-ERR EXEC without MULTI\r\n"
	noDiscardText = "-ERR DISCARD without MULTI\r\n"
	watchLateText = "-ERR WATCH inside MULTI is not allowed\r\n"
	abortedPrefix = "-EXECABORT Transaction discarded because of: "
	abortedText   = "-EXECABORT Transaction discarded because of previous errors.\r\n"
)

// errNoTransactions is returned if a server denies MULTI, since it would then run the queued commands non-atomically.
var errNoTransactions = errors.New("the proxy's user on this server is not permitted to run MULTI and EXEC, nothing was sent")

// txState is a session's MULTI and WATCH state. Both fields are nil when unused.
type txState struct {
	open  *transaction
	watch *watch
}

func (t *txState) active() bool   { return t.open != nil }
func (t *txState) watching() bool { return t.watch != nil }

// hasScript reports whether a script is queued.
func (t *txState) hasScript() bool {
	return t.open != nil && slices.ContainsFunc(t.open.commands, func(c queued) bool { return c.cmd.RunsScript() })
}

// frames returns the encoded commands that are queued.
func (t *txState) frames() []byte {
	if t.open == nil {
		return nil
	}
	return t.open.frames
}

// overhead estimates the transaction's memory outside its frames.
func (t *txState) overhead() int {
	if t.open == nil {
		return 0
	}
	return len(t.open.commands)*requestCost + len(t.open.reads)*trackedKeyCost
}

// counts returns the multi and watch fields of CLIENT LIST.
func (t *txState) counts() (queued, watched int) {
	if t.watch != nil {
		watched = t.watch.keys
	}
	if t.open == nil {
		return -1, watched
	}
	return len(t.open.commands), watched
}

// deny handles a denied command and returns its error. As in Redis, it fails the transaction, and EXEC discards it.
func (t *txState) deny(s *session, cmd *command.Command, refusal string) string {
	switch {
	case t.open == nil:
	case cmd.Policy == command.PolicyExec:
		t.reset(s)
		return "EXECABORT Transaction discarded because of: " + refusal
	default:
		t.open.failed = true
	}
	return refusal
}

// transaction holds the commands queued since MULTI.
type transaction struct {
	owner *session
	// failed is set if a command was rejected, which aborts EXEC.
	failed bool
	// slot is the slot of the latest queued or watched key, or noSlot. If the keys span slots, slot is everySlot when one group
	// owns all slots, and split is set otherwise.
	slot  int
	split bool
	// splits is set once EXEC has found that the transaction may be split. anchored is set if it has a script without keys.
	splits, anchored bool
	// writes is set if a queued command may write.
	writes bool
	// staged is set while the parts of a split transaction are sent in stages.
	staged bool
	// layout is the layout that the slots were computed for. separated is set if the keys are in different slots, and are
	// either waiting for a rule or were separated by a newer layout.
	layout    routing.Layout
	separated error
	// db is the database that the commands so far have selected.
	db int
	// commands lists the queued commands, and frames holds their encoded form.
	commands []queued
	frames   []byte
	// composed is the number of commands that awaitComposed has finished with.
	composed int
	// user is the version of the user that the commands were last checked against.
	user *acl.User
	// refused holds one key from each command that was rejected as cross-slot.
	refused []affinity.Key
	// reads lists the keys to track.
	reads []string
}

// queued is one command of a transaction.
type queued struct {
	// flush is set for FLUSHALL and FLUSHDB, just before EXEC.
	flush *flush
	cmd   *command.Command
	slot  int // noSlot if it has no key
	end   int // the command's end offset in frames
	// db is the database that the command runs in or selects.
	db int
	// scan is set if the reply has a cursor. script is the SHA1 of the script to run, if any.
	scan   *cursor.Element
	script []byte
	// anchor is the Anchor of a script without keys.
	anchor []byte
	// scriptPlan is also used for the rewrite of other commands.
	scriptPlan
	// denied is the reply if permission was revoked after queuing, in which case the command is not sent.
	denied []byte
}

// frame returns the bytes of a command.
func (tx *transaction) frame(i int) []byte {
	start := 0
	if i > 0 {
		start = tx.commands[i-1].end
	}
	return tx.frames[start:tx.commands[i].end]
}

// multi begins a transaction.
func (t *txState) multi(s *session, cmd *command.Command) {
	if t.open != nil {
		s.respond(cmd, []byte(nestedText))
		return
	}
	t.open = &transaction{owner: s, slot: t.watchedSlot(s.l), layout: s.l.table.Layout, db: s.db, user: s.login.account}
	s.respond(cmd, []byte(okText))
}

// discard handles DISCARD.
func (t *txState) discard(s *session, cmd *command.Command) {
	if t.open == nil {
		s.respond(cmd, []byte(noDiscardText))
		return
	}
	t.reset(s)
	s.respond(cmd, []byte(okText))
}

// reset discards the transaction and its WATCH.
func (t *txState) reset(s *session) {
	if t.open != nil {
		s.l.pool.Put(t.open.frames)
		t.open = nil
	}
	t.unwatch()
}

// queue adds a command to the transaction. It returns false for commands that run immediately.
func (t *txState) queue(s *session, cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	if cmd != nil && cmd.Flags.Has(command.FlagActsInMulti) {
		return false
	}
	s.lastCommand = cmd
	tx := t.open
	if s.discovery.port == clusterPort && cmd != nil && cmd.CheckArity(len(args)) && s.discovery.redirect(s, cmd, args) {
		tx.failed = true
		return true
	}
	if cmd != nil && !s.login.mayUse(s, cmd, args) {
		tx.failed = true
		return true
	}
	t.relocate(s)
	slot, refusal := t.check(s, cmd, args)
	if limit := s.l.table.Limits.QueuedCommands; len(tx.commands) >= limit {
		refusal = resp.AppendError(nil, fmt.Sprintf("ERR a transaction may have at most %d commands, see CODIS.CONFIG GET transaction-max-commands", limit))
	}
	if refusal != nil {
		tx.failed = true
		s.respond(cmd, refusal)
		return true
	}
	if cmd.Local == command.LocalSelect {
		if db, refusal := s.parseDB(args[1]); refusal == "" {
			tx.db = db
		} else if refusal == dbRangeText { // force an error: the server may have more databases than the cluster allows
			frame = appendSelect(nil, -1)
		}
	}
	_, frame = cmd.Adapt(args, frame)
	c := queued{cmd: cmd, slot: slot, db: tx.db}
	if cmd.Flags.Has(command.FlagCursor) {
		r, runID := s.l.table.Slots[slot], ""
		if r != nil {
			runID = s.l.servers[r.Master].runID
		}
		if scan, ok := cursor.ParseElement(args, runID); ok {
			if r == nil { // paused: the next master is unknown
				scan.Restart()
			}
			s.l.frame = scan.AppendRequest(s.l.frame[:0], args)
			frame, c.scan = s.l.frame, &scan
		}
	}
	tx.writes = tx.writes || isWrite(cmd)
	tx.anchored = tx.anchored || cmd.RunsScript() && slot == noSlot
	if cmd.Flags.Has(command.FlagScript) {
		c.script = bytes.Clone(args[1])
	} else if cmd.Flags.Has(command.FlagScriptText) {
		s.l.scripts.evaluated.Add(&s.l.r.scripts, args[1])
	}
	if s.tracking != nil {
		keys, _ := cmd.AppendKeys(s.l.keys[:0], args)
		tx.reads = append(tx.reads, s.tracking.keysOf(cmd, args, keys)...)
	}
	tx.frames = s.l.pool.Append(tx.frames, frame)
	c.end = len(tx.frames)
	tx.commands = append(tx.commands, c)
	if int64(len(tx.frames)) > s.l.table.Limits.QueryBuffer {
		s.l.warn("client closed: query buffer limit reached in a transaction", "client", s.addr, "bytes", len(tx.frames))
		s.discard()
		return true
	}
	s.respond(cmd, []byte(queuedText))
	return true
}

// check returns the slot of a command's keys, or an error reply if the command cannot be queued.
func (t *txState) check(s *session, cmd *command.Command, args [][]byte) (slot int, refusal []byte) {
	switch {
	case cmd == nil && len(args[0]) > len(adminPrefix) && strings.EqualFold(string(args[0][:len(adminPrefix)]), adminPrefix):
		return 0, resp.AppendError(nil, notInTransaction(string(args[0])))
	case cmd == nil:
		return 0, command.AppendUnknown(nil, args)
	case !cmd.CheckArity(len(args)):
		return 0, cmd.AppendArityError(nil)
	case !cmd.Supported():
		return 0, cmd.AppendText(nil)
	case !cmd.InTransactions() && !needsNode(cmd) && !needsDatabase(cmd), cmd.Name == "flushall" && !s.l.table.OneGroup:
		return 0, resp.AppendError(nil, notInTransaction(cmd.Name))
	}
	if refusal := s.l.table.Limits.DisabledError(cmd); refusal != "" {
		return 0, []byte(refusal)
	}
	keys, err := cmd.AppendKeys(s.l.keys[:0], args)
	s.l.keys = keys[:0]
	if err == nil {
		r := &affinity.Request{DB: t.open.db, Cmd: cmd, Args: args, Keys: keys}
		if cmd.RunsScript() {
			s.l.scriptGuard.narrow(r)
		}
		slot, err = t.place(s, r)
	}
	if _, waits := errors.AsType[*crossSlot](err); waits {
		t.open.separated = err
	} else if err != nil {
		return 0, resp.AppendError(nil, s.login.redact(err))
	}
	return slot, nil
}

func notInTransaction(name string) string {
	return "ERR " + displayName(name) + " is not supported in a transaction by this proxy"
}

// exec sends the transaction to the master of its keys. During a pause, it waits as a whole (COMMANDS T3).
func (t *txState) exec(s *session, cmd *command.Command) (taken bool) {
	tx := t.open
	t.recheckPermissions(s)
	if t.relocate(s); tx != nil && (tx.separated != nil || tx.anchored) {
		t.updateAnchors(s)
		tx.splits = t.maySplit(s)
		t.placeAll(s) // the error may refer to the arguments of an earlier request
	}
	switch {
	case tx == nil:
		s.respond(cmd, []byte(noMultiText))
		return true
	case tx.failed:
		t.reset(s)
		s.respond(cmd, []byte(abortedText))
		return true
	case t.watch != nil && t.watchedSlot(s.l) == noSlot:
		t.reset(s)
		s.respond(cmd, s.nullArray())
		return true
	case tx.separated != nil:
		return t.awaitRule(s, cmd)
	case tx.composed == 0 && (tx.split && t.awaitsObjectRule(s, cmd) || !t.awaitNodeReplies(s)): // not again for each composed command
		return false
	case tx.split:
		return t.execSplit(s, cmd)
	}
	srv, taken := t.master(s, cmd, tx.slot)
	switch {
	case srv == nil:
		return taken
	case len(tx.commands) == 0 && t.watch == nil:
		t.reset(s)
		s.respond(cmd, []byte("*0\r\n"))
		return true
	}
	b, err := t.connection(s, srv, cmd)
	if !t.canSend(s, cmd, srv, b, err) {
		return true
	}
	all := make([]int, len(tx.commands))
	for i := range all {
		if ready, taken := t.prepare(s, cmd, b, tx, i); !ready {
			return taken
		}
		all[i] = i
	}
	q := s.newRequest(cmd)
	if t.record(s); tx.slot == everySlot && t.watch != nil {
		s.l.enter(q, t.watch.slot)
	}
	finish := t.finishExec(s, q)
	tx.send(b, q, all, func(_ *loop, reply []byte) { finish(reply) })
	if t.watch != nil { // EXEC also unwatches
		t.watch.b.owner, t.watch = nil, nil
		srv = nil // do not track reads: the dedicated connection passes to other sessions
	}
	if tx.layout.Placement != nil && slices.ContainsFunc(tx.commands, func(c queued) bool { return c.db != s.db }) {
		srv = nil // the tracker knows only the slots of the session's database
	}
	s.l.tracker.track(s, q, srv, tx.reads)
	t.reset(s)
	return true
}

// prepare performs the steps that must precede a queued command. If it replies with an error, it discards the transaction.
func (t *txState) prepare(s *session, cmd *command.Command, b *backend, tx *transaction, i int) (ready, taken bool) {
	switch c := &tx.commands[i]; {
	case c.denied != nil || c.cmd.InTransactions() && !c.cmd.RunsScript():
		return true, false
	case !c.cmd.RunsScript():
		ready, taken = c.prepareServerWide(s, cmd, b, tx.request(i).Args)
	default:
		ready, taken = s.l.scriptGuard.prepare(s, b, cmd, tx.request(i), &c.scriptPlan)
	}
	if taken {
		t.reset(s)
	}
	return ready, taken
}

// master is like masterOf for EXEC. It also validates any WATCH in the slot. If it replies to the client instead of returning a
// server, it discards the transaction.
func (t *txState) master(s *session, cmd *command.Command, slot int) (srv *server, taken bool) {
	srv, taken = s.masterOf(cmd, slot)
	if srv != nil && t.watch != nil && (t.watch.slot == slot || slot == everySlot) && !t.watch.valid(srv, s.path.key.protocol()) {
		s.respond(cmd, s.nullArray())
		srv, taken = nil, true
	}
	if taken {
		t.reset(s)
	}
	return srv, taken
}

// canSend checks the result of getting a connection. On failure it replies and discards the transaction.
func (t *txState) canSend(s *session, cmd *command.Command, srv *server, b *backend, err error) bool {
	if err == nil && b.state == backendReady && !b.transacts {
		err = errNoTransactions
	}
	if err != nil {
		s.failAt(cmd, srv, err)
		t.reset(s)
	}
	return err == nil
}

// finishExec returns the function that handles the reply to EXEC. A queued SELECT takes effect only if the transaction runs, so the
// session dispatches no further request until the outcome is known.
func (t *txState) finishExec(s *session, q *request) func(reply []byte) {
	db, selects := t.open.db, t.open.db != s.db
	if selects {
		s.awaitReplies()
	}
	return func(reply []byte) {
		if n, _, ok := resp.ArrayLen(reply); selects && ok && n >= 0 {
			s.db = db
		} else if selects && (q.lost || isUnreadable(reply)) { // the client cannot know its database
			s.close()
		}
		s.l.complete(q, reply)
	}
}

// send queues MULTI, the commands and EXEC on b. q is the request for EXEC. If the server replies EXECABORT, the first error from a
// queued command is reported as the reason.
func (tx *transaction) send(b *backend, q *request, commands []int, done func(l *loop, reply []byte)) {
	l := b.l
	q.also, q.transaction, q.unconfirmed = uint32(max(len(commands), 1)-1), true, tx.ifUnconfirmed(l, commands)
	q.values = uint32(len(commands))
	var refusal []byte
	queuedReply := func(l *loop, part *request, reply []byte) {
		if refusal == nil && !part.lost && resp.IsError(reply) && !isUnreadable(reply) { // after a lost reply, the transaction may have run
			refusal = append(refusal, reply[1:]...)
		}
		l.freeRequest(part)
	}
	for _, i := range commands { // load first: after a NOSCRIPT, the other commands would still run (COMMANDS N2)
		if sha := tx.commands[i].script; sha != nil {
			l.scripts.ensureLoaded(b, sha)
		}
	}
	var flushes []flush
	q.logged.queues = 0
	for _, i := range commands {
		q.logged.queues |= slowlog.Bit(tx.commands[i].cmd)
		if f := tx.commands[i].flush; f != nil {
			flushes = append(flushes, *f)
			f.mark(b)
		}
	}
	var edits replyEdits
	l.frame, edits = tx.appendFrames(l.frame[:0], b, commands)
	parts := 1 + len(commands) + len(edits.hidden)
	for i := range parts {
		part := l.newRequest(nil, 0)
		part.readonly, part.transaction, part.then, part.attached = true, true, queuedReply, i > 0
		b.push(part)
	}
	for _, i := range commands {
		if slot := tx.commands[i].slot; slot != noSlot && !slices.Contains(q.slots, uint16(slot)) {
			l.enter(q, slot)
		}
		if cmd := tx.commands[i].cmd; cmd.RunsScript() {
			l.enterScript(q, &tx.commands[i].scriptPlan)
		} else if cmd.Flags.Has(command.FlagFlush) {
			l.enter(q, everySlot)
		}
	}
	q.then = func(l *loop, q *request, reply []byte) {
		for _, f := range flushes {
			if n, _, ran := resp.ArrayLen(reply); ran && n >= 0 || q.lost || isUnreadable(reply) {
				l.r.flushes.add(f)
			}
		}
		switch {
		case refusal != nil && resp.IsError(reply):
			reply = append([]byte(abortedPrefix), refusal...)
		case len(edits.changes)+len(edits.hidden) > 0:
			reply = edits.apply(reply, b)
		}
		done(l, reply)
	}
	q.attached = true
	b.sendUnmarked(q, l.frame)
	if slices.ContainsFunc(commands, func(i int) bool { return needsMarker(tx.commands[i].cmd, tx.frame(i)) }) {
		b.mark(parts + 1)
	}
	for _, i := range commands {
		if cmd := tx.commands[i].cmd; cmd.Flags.Has(command.FlagFlush) {
			b.relabel()
		} else if cmd.Flags.Has(command.FlagLearned) {
			l.keySampler.sampleModule(tx.owner, b, tx.request(i))
		}
	}
}

// revokedText and revokedReasons make up Redis's error for a revoked command in a transaction.
const revokedText = "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. " +
	"This command is no longer allowed for the following reason: no permission to "

var revokedReasons = [...]string{
	acl.DeniedCommand: "execute the command or subcommand",
	acl.DeniedKey:     "touch the specified keys",
	acl.DeniedChannel: "access one of the channels used as arguments",
}

// recheckPermissions marks the queued commands that the session's user may no longer run. It
// also recomputes each command's database, since a revoked SELECT has no effect.
func (t *txState) recheckPermissions(s *session) {
	tx := t.open
	if tx == nil || s.login.account == nil || tx.user == s.login.account {
		return
	}
	tx.user, tx.db = s.login.account, s.db
	defer t.placeAll(s)
	scanner := queueScanner()
	for i := range tx.commands {
		if n, err := scanner.Next(tx.frame(i)); n == 0 || err != nil {
			tx.failed = true
			return
		}
		c, args := &tx.commands[i], scanner.Args()
		cmd := s.l.r.commands.Catalog().Find(args)
		c.denied = nil
		if verdict := s.login.account.Check(cmd, args); verdict != acl.Allowed {
			c.denied = resp.AppendError(nil, revokedText+revokedReasons[verdict])
		} else if cmd.Local == command.LocalSelect {
			if db, refusal := s.parseDB(args[1]); refusal == "" {
				tx.db = db
			}
		}
		c.db = tx.db
	}
}

package router

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/cursor"
	"codis/router/internal/merge"
	"codis/router/resp"
)

// A transaction is queued here, and sent by EXEC: MULTI, the commands and EXEC in one piece
// over the shared connection, so nobody's command can come between (COMMANDS T1, T2). They
// are requests like others, of which only EXEC has a session.

const (
	queuedText    = "+QUEUED\r\n"
	nestedText    = "-ERR MULTI calls can not be nested\r\n"
	noMultiText   = "-ERR EXEC without MULTI\r\n"
	noDiscardText = "-ERR DISCARD without MULTI\r\n"
	watchLateText = "-ERR WATCH inside MULTI is not allowed\r\n"
	abortedText   = "-EXECABORT Transaction discarded because of previous errors.\r\n"
)

// errNoTransactions is for servers whose user may not call MULTI. The commands of a
// transaction would run one by one there.
var errNoTransactions = errors.New("the proxy's user on this server is not permitted to run MULTI and EXEC, nothing was sent")

// transaction is what a session has queued since MULTI.
type transaction struct {
	// failed says that a command was refused: EXEC does nothing then.
	failed bool
	// slot is that of all keys so far, watched ones too; noSlot if there was none, and that
	// of the latest keys once split says that there are several.
	slot  int
	split bool
	// db is the database that the commands so far have selected.
	db int
	// commands are what was queued, frames their bytes.
	commands []queued
	frames   []byte
	// user is the version of the user that the commands were last checked against.
	user *acl.User
	// reads are the keys that the client may keep, see tracking.
	reads []string
}

// queued is one command of a transaction.
type queued struct {
	slot int // noSlot if it has no key
	end  int // of its bytes in frames
	// db is the database that it runs in, or that it selects.
	db int
	// scan is set if its reply has a cursor, script is the SHA1 of the script that it runs.
	scan   *cursor.Element
	script []byte
	// denied is its reply if its permission was revoked after it was queued. It is not sent then.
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
func (s *session) multi(cmd *command.Command) {
	if s.tx != nil {
		s.answer(cmd, []byte(nestedText))
		return
	}
	s.tx = &transaction{slot: noSlot, db: s.db, user: s.who}
	if s.watch != nil {
		s.tx.slot = s.watch.slot
	}
	s.answer(cmd, []byte(okText))
}

// discardTransaction answers DISCARD.
func (s *session) discardTransaction(cmd *command.Command) {
	if s.tx == nil {
		s.answer(cmd, []byte(noDiscardText))
		return
	}
	s.endTransaction()
	s.answer(cmd, []byte(okText))
}

// endTransaction forgets what was queued, and what was watched for it.
func (s *session) endTransaction() {
	if s.tx != nil {
		s.l.pool.Put(s.tx.frames)
		s.tx = nil
	}
	s.unwatch()
}

// queue takes a request into the transaction. It returns false for commands that act at
// once.
func (s *session) queue(args [][]byte, frame []byte) (taken bool) {
	cmd := command.Lookup(args[0])
	if cmd != nil {
		cmd = cmd.Resolve(args)
	}
	if cmd != nil && cmd.Flags.Has(command.FlagActsInMulti) {
		return false
	}
	s.lastCommand = cmd
	tx := s.tx
	if s.entrance == fromClusterClients && cmd != nil && cmd.CheckArity(len(args)) && s.redirect(cmd, args) {
		tx.failed = true
		return true
	}
	if cmd != nil && !s.mayUse(cmd, args) {
		tx.failed = true
		return true
	}
	slot, refusal := s.queueable(cmd, args)
	if limit := s.l.table.Limits.QueuedCommands; len(tx.commands) >= limit {
		refusal = resp.AppendError(nil, fmt.Sprintf("ERR a transaction may have at most %d commands, see CODIS.CONFIG GET transaction-max-commands", limit))
	}
	if refusal != nil {
		tx.failed = true
		s.answer(cmd, refusal)
		return true
	}
	if cmd.Local == command.LocalSelect {
		if db, refusal := s.parseDB(args[1]); refusal == "" {
			tx.db = db
		} else if refusal == dbRangeText { // this server may have more databases than the others
			frame = appendSelect(nil, -1)
		}
	}
	c := queued{slot: slot, db: tx.db}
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
	if cmd.Flags.Has(command.FlagScript) {
		c.script = bytes.Clone(args[1])
	}
	if s.tracking != nil {
		keys, _ := cmd.AppendKeys(s.l.keys[:0], args)
		tx.reads = append(tx.reads, s.readKeys(cmd, args, keys)...)
	}
	tx.frames = s.l.pool.Append(tx.frames, frame)
	c.end = len(tx.frames)
	tx.commands = append(tx.commands, c)
	if int64(len(tx.frames)) > s.l.table.Limits.QueryBuffer {
		s.l.complain("client closed: query buffer limit reached in a transaction", "client", s.addr, "bytes", len(tx.frames))
		s.discard()
		return true
	}
	s.answer(cmd, []byte(queuedText))
	return true
}

// queueable checks a command as if it ran now, and returns the slot of its keys, or the error
// if it can't be part of the transaction.
func (s *session) queueable(cmd *command.Command, args [][]byte) (slot int, refusal []byte) {
	switch {
	case cmd == nil && len(args[0]) > len(adminPrefix) && strings.EqualFold(string(args[0][:len(adminPrefix)]), adminPrefix):
		return 0, notInTransaction(string(args[0]))
	case cmd == nil:
		return 0, command.AppendUnknown(nil, args)
	case !cmd.CheckArity(len(args)):
		return 0, cmd.AppendArityError(nil)
	case !cmd.Supported():
		return 0, cmd.AppendText(nil)
	case !cmd.InTransactions():
		return 0, notInTransaction(cmd.Name)
	}
	if refusal := s.switchedOff(cmd); refusal != "" {
		return 0, []byte(refusal)
	}
	keys, err := cmd.AppendKeys(s.l.keys[:0], args)
	s.l.keys = keys[:0]
	slot = noSlot
	if err == nil && len(keys) > 0 {
		slot, err = slotOf(args, keys)
	}
	if err == nil && slot != noSlot {
		if tx := s.tx; tx.slot != noSlot && slot != tx.slot {
			if !s.l.table.Limits.SplitTransactions {
				return 0, resp.AppendError(nil, errCrossSlot.Error())
			}
			tx.split = true
		}
		s.tx.slot = slot
		err = cmd.Check(args, topology.SlotOf)
	}
	if err != nil {
		return 0, resp.AppendError(nil, err.Error())
	}
	return slot, nil
}

func notInTransaction(name string) []byte {
	name = strings.ToUpper(strings.ReplaceAll(name, "|", " "))
	return resp.AppendError(nil, "ERR "+name+" is not supported in a transaction by this proxy")
}

// exec sends the transaction to the master of its keys. On hold it waits as other requests
// do, and goes on as a whole (COMMANDS T3).
func (s *session) exec(cmd *command.Command) (taken bool) {
	tx := s.tx
	s.recheckTransaction()
	switch {
	case tx == nil:
		s.answer(cmd, []byte(noMultiText))
		return true
	case tx.failed:
		s.endTransaction()
		s.answer(cmd, []byte(abortedText))
		return true
	case tx.split:
		return s.execSplit(cmd)
	}
	srv, taken := s.masterOf(cmd, tx.slot)
	switch {
	case srv == nil && taken:
		s.endTransaction()
		return true
	case srv == nil:
		return false
	case s.watch != nil && !s.watch.holds(srv, s.path.lane.protocol()):
		s.endTransaction()
		s.answer(cmd, s.nullArray())
		return true
	case len(tx.commands) == 0 && s.watch == nil:
		s.endTransaction()
		s.answer(cmd, []byte("*0\r\n"))
		return true
	}
	for _, c := range tx.commands {
		if c.script != nil && !s.findScript(srv, cmd, c.script) {
			return false
		}
	}
	b, err := s.transactionConn(srv, cmd)
	if err == nil && b.state == backendReady && !b.transacts {
		err = errNoTransactions
	}
	if err != nil {
		s.unserved(cmd, srv, err)
		s.endTransaction()
		return true
	}
	all := make([]int, len(tx.commands))
	for i := range all {
		all[i] = i
	}
	q := s.newRequest(cmd)
	finish := s.finishExec(q)
	tx.send(b, q, all, func(_ *loop, reply []byte) { finish(reply) })
	if s.watch != nil { // EXEC ends it at the server
		s.watch.b.owner, s.watch = nil, nil
		srv = nil // its connection goes to others
	}
	s.follow(q, srv, tx.reads)
	s.endTransaction()
	return true
}

// finishExec returns the function that answers EXEC. A SELECT in the transaction takes effect only if the transaction
// ran, so the session takes no request until that is known.
func (s *session) finishExec(q *request) func(reply []byte) {
	db, selects := s.tx.db, s.tx.db != s.db
	if selects {
		s.pause |= pauseReplies
	}
	return func(reply []byte) {
		if n, _, ok := resp.ArrayLen(reply); selects && ok && n >= 0 {
			s.db = db
		}
		s.l.complete(q, reply)
	}
}

// send puts commands of the transaction into the queue of a connection: MULTI, the commands and
// EXEC, whose request is q. The replies before that of EXEC only matter if one is an error: it
// says why the server has discarded all.
func (tx *transaction) send(b *backend, q *request, commands []int, done func(l *loop, reply []byte)) {
	l := b.l
	q.also, q.transaction = uint32(max(len(commands), 1)-1), true
	var refusal []byte
	queuedReply := func(l *loop, part *request, reply []byte) {
		if refusal == nil && !part.lost && resp.IsError(reply) { // without an answer, the transaction may have been done
			refusal = append(refusal, reply[1:]...)
		}
		l.freeRequest(part)
	}
	for _, i := range commands { // after a NOSCRIPT inside, the rest would have run (COMMANDS N2)
		if sha := tx.commands[i].script; sha != nil {
			l.offerScript(b, sha)
		}
	}
	var edits replyEdits
	l.frame, edits = tx.appendFrames(l.frame[:0], b, commands)
	for range 1 + len(commands) + len(edits.hidden) {
		part := l.newRequest(nil, 0)
		part.readonly, part.transaction, part.then = true, true, queuedReply
		b.fifo.push(part)
	}
	for _, i := range commands {
		if slot := tx.commands[i].slot; slot != noSlot && !slices.Contains(q.slots, uint16(slot)) {
			l.enter(q, slot)
		}
	}
	q.then = func(l *loop, q *request, reply []byte) {
		switch {
		case refusal != nil && resp.IsError(reply):
			reply = append([]byte("-EXECABORT Transaction discarded because of: "), refusal...)
		case len(edits.scans)+len(edits.hidden)+len(edits.denied) > 0:
			reply = edits.apply(reply, b.srv.runID)
		}
		done(l, reply)
	}
	b.send(q, l.frame)
}

const (
	multiFrame = "*1\r\n$5\r\nMULTI\r\n"
	execFrame  = "*1\r\n$4\r\nEXEC\r\n"
)

func appendSelect(dst []byte, db int) []byte {
	return resp.AppendCommandStrings(dst, "SELECT", strconv.Itoa(db))
}

// appendFrames writes MULTI, the commands and EXEC for a connection. It selects each command's database, and the
// connection's own again at the end. That is inside the transaction, so that it cannot fail alone.
func (tx *transaction) appendFrames(dst []byte, b *backend, commands []int) ([]byte, replyEdits) {
	var edits replyEdits
	db := b.lane.db()
	use := func(next, written int) {
		if next != db {
			db, dst, edits.hidden = next, appendSelect(dst, next), append(edits.hidden, written+len(edits.hidden))
		}
	}
	dst = append(dst, multiFrame...)
	for k, i := range commands {
		if denied := tx.commands[i].denied; denied != nil { // a PING keeps its place
			if edits.denied == nil {
				edits.denied = map[int][]byte{}
			}
			dst, edits.denied[k+len(edits.hidden)] = append(dst, pingFrame...), denied
			continue
		}
		use(tx.commands[i].db, k)
		dst = append(dst, tx.frame(i)...)
		if c := tx.commands[i].scan; c != nil {
			if edits.scans == nil {
				edits.scans = map[int]*cursor.Element{}
			}
			edits.scans[k+len(edits.hidden)] = c
		}
	}
	use(b.lane.db(), len(commands))
	return append(dst, execFrame...), edits
}

// replyEdits turns a server's reply to EXEC into the client's. Positions are those in the server's reply.
type replyEdits struct {
	// scans have cursors to translate.
	scans map[int]*cursor.Element
	// hidden are the positions of the router's own SELECTs, in order.
	hidden []int
	// denied are the errors that replace placeholders.
	denied map[int][]byte
}

func (e replyEdits) apply(reply []byte, runID string) []byte {
	count, at, ok := resp.ArrayLen(reply)
	if !ok || count < 0 {
		return reply
	}
	dst := resp.AppendArray(nil, count-len(e.hidden))
	for i := 0; at < len(reply); i++ {
		var element resp.ReplyScanner
		n, _ := element.Next(reply[at:])
		switch scan := e.scans[i]; {
		case n == 0:
			return merge.AppendUnexpected(dst[:0])
		case len(e.hidden) > 0 && e.hidden[0] == i:
			e.hidden = e.hidden[1:]
		case e.denied[i] != nil:
			dst = append(dst, e.denied[i]...)
		case scan != nil:
			dst = scan.AppendReply(dst, reply[at:at+n], runID)
		default:
			dst = append(dst, reply[at:at+n]...)
		}
		at += n
	}
	return dst
}

// MasterOf returns the master that serves a slot, or any master for noSlot. If there is
// none now, taken says whether the client got an error; else the request waits.
func (s *session) masterOf(cmd *command.Command, slot int) (srv *server, taken bool) {
	l := s.l
	if slot == noSlot {
		return s.anyMaster(cmd)
	}
	if r := l.table.Slots[slot]; r != nil {
		if srv = l.servers[r.Master]; s.awaits(srv) {
			return nil, false
		}
		return srv, false
	}
	if free, answered := s.free(cmd, slot); !free {
		return nil, answered
	}
	s.fail(cmd, l.noOwner(slot))
	return nil, true
}

// nullArray is how EXEC and blocking commands say that there is nothing.
func (s *session) nullArray() []byte {
	if s.protocol == resp.RESP3 {
		return resp.AppendNull(nil)
	}
	return []byte("*-1\r\n")
}

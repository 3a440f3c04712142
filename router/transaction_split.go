package router

import (
	"bytes"
	"slices"

	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/resp"
)

// The parts of a split transaction run in stages. A stage starts only if no earlier part has failed.
const (
	watchedStage = iota
	mainStage
	// removalStage has the slots that only lose data, so that a full group cannot leave a client with neither the old nor the new key.
	removalStage
)

const skippedText = "-ERR not run, because another group has failed its part of the transaction\r\n"

// txPart is one server's part of a split transaction.
type txPart struct {
	b        *backend
	stage    int
	commands []int
	// reply is the unconsumed part of the reply to EXEC, or an error that applies to all of the part's commands.
	reply  []byte
	failed bool
}

// execSplit runs one transaction per server, once all connections are available. A
// failed part returns its error for each of its commands.
func (t *txState) execSplit(s *session, cmd *command.Command) (taken bool) {
	if ready, taken := t.awaitComposed(s, cmd); !ready {
		return taken
	}
	tx, joins := t.open.bySlot()
	parts, partOf, taken := t.parts(s, cmd, tx)
	if parts == nil {
		return taken
	}
	t.record(s)
	whole := s.newRequest(cmd)
	whole.state = requestJoining
	finish := t.finishExec(s, whole)
	missing := len(parts)
	replied := func(p *txPart, reply []byte) {
		p.reply = bytes.Clone(reply)
		if missing--; missing == 0 {
			finish(joinParts(parts, partOf, joins))
		}
	}
	if slices.ContainsFunc(parts, func(p *txPart) bool { return p.stage != mainStage }) {
		s.awaitReplies() // later requests must not overtake a stage
		if tx.sendStaged(whole, parts, replied); t.watch != nil {
			t.watch.b.owner, t.watch = nil, nil // EXEC also unwatches
		}
	} else {
		for _, p := range parts {
			tx.sendPart(whole, p, replied)
		}
	}
	t.reset(s)
	return true
}

// parts groups the commands by server, with the part that has the watched keys first. If the result is nil, the caller must stop
// and return taken as its result.
func (t *txState) parts(s *session, cmd *command.Command, tx *transaction) (parts []*txPart, partOf []int, taken bool) {
	if t.watch != nil {
		srv, taken := t.master(s, cmd, t.watch.slot)
		if srv == nil {
			return nil, nil, taken
		}
		b, err := t.connection(s, srv, cmd)
		if !t.canSend(s, cmd, srv, b, err) {
			return nil, nil, true
		}
		parts = append(parts, &txPart{b: b})
	}
	partOf, removals := make([]int, len(tx.commands)), tx.removals()
	for i, c := range tx.commands {
		slot := c.slot
		if slot == noSlot && c.cmd.Name == "scan" {
			slot = slotOfScan(s.l, tx.request(i).Args)
		}
		if slot == noSlot {
			slot = tx.slot
		}
		srv, taken := t.master(s, cmd, slot)
		if srv == nil {
			return nil, nil, taken
		}
		stage := mainStage
		if removals[slot] {
			stage = removalStage
		}
		at := slices.IndexFunc(parts, func(p *txPart) bool { return p.b.srv == srv && (p.stage == stage || p.stage == watchedStage) })
		if at < 0 {
			b, err := s.connection(srv, cmd)
			if !t.canSend(s, cmd, srv, b, err) {
				return nil, nil, true
			}
			at, parts = len(parts), append(parts, &txPart{b: b, stage: stage})
		}
		if ready, taken := t.prepare(s, cmd, parts[at].b, tx, i); !ready {
			return nil, nil, taken
		}
		parts[at].commands = append(parts[at].commands, i)
		partOf[i] = at
	}
	return parts, partOf, true
}

// removals returns the slots of removalStage. With transactions split, each group's commands stay in one stage.
func (tx *transaction) removals() (slots map[int]bool) {
	t := tx.owner.l.table
	adds := func(c queued) bool {
		return c.slot != noSlot && (c.cmd.Flags.Has(command.FlagDenyOOM) || c.cmd.RunsScript())
	}
	removes := func(c queued) bool { return c.slot != noSlot && c.cmd.Flags.Has(command.FlagWrite) && !adds(c) }
	if !slices.ContainsFunc(tx.commands, adds) || !slices.ContainsFunc(tx.commands, removes) {
		return nil
	}
	slots, growing := map[int]bool{}, map[int]bool{}
	for _, c := range tx.commands {
		if adds(c) {
			slots[c.slot], growing[t.GroupOf(c.slot)] = false, true
		}
	}
	for _, c := range tx.commands {
		if _, decided := slots[c.slot]; !decided && c.slot != noSlot {
			slots[c.slot] = !growing[t.GroupOf(c.slot)] || len(growing) > 1 && !t.Limits.SplitTransactions
		}
	}
	return slots
}

// sendStaged sends the parts stage by stage. If the watched part does not commit, its reply becomes the reply to EXEC.
func (tx *transaction) sendStaged(whole *request, parts []*txPart, replied func(p *txPart, reply []byte)) {
	l, kept := parts[0].b.l, *tx
	kept.frames, kept.staged = bytes.Clone(tx.frames), true
	for _, c := range tx.commands { // no slot may migrate between the stages
		if c.slot != noSlot && !slices.Contains(whole.slots, uint16(c.slot)) {
			l.enter(whole, c.slot)
		}
	}
	lapses, failed := l.lapses, false
	var run func(stage int)
	run = func(stage int) {
		missing, skips := 1, failed
		next := func() {
			if missing--; missing == 0 && stage < removalStage {
				run(stage + 1)
			}
		}
		done := func(p *txPart, reply []byte) {
			if n, _, ok := resp.ArrayLen(reply); stage == watchedStage && (!ok || n < 0) {
				l.complete(whole, reply)
				return
			}
			failed = failed || resp.IsError(reply)
			replied(p, reply)
			next()
		}
		for _, p := range parts {
			if p.stage != stage {
				continue
			}
			switch missing++; {
			case skips:
				done(p, []byte(skippedText))
			case p.b.state == backendClosed:
				done(p, p.b.srv.appendError(nil, errBackendClosed))
			case whole.needsLease && (!l.leased() || l.lapses != lapses): // the slots may have migrated
				done(p, p.b.srv.appendError(nil, errBackendNoLease))
			default:
				if p.b.durable != nil { // an earlier batch has taken the WAIT
					p.b.durable.writes = true
				}
				kept.sendPart(whole, p, done)
			}
		}
		next()
	}
	run(watchedStage)
}

// sendPart sends one part, and calls replied with the reply to EXEC.
func (tx *transaction) sendPart(whole *request, p *txPart, replied func(p *txPart, reply []byte)) {
	q := p.b.l.newRequest(nil, uint8(command.FamilyTransactions))
	q.needsLease, q.traced = whole.needsLease, whole.traced
	q.origin, q.headLen, *q.logged = whole.sender(), whole.headLen, *whole.logged
	tx.send(p.b, q, p.commands, func(l *loop, reply []byte) {
		whole.lost = whole.lost || q.lost
		replied(p, reply)
		l.freeRequest(q)
	})
	if s := tx.owner; s.tracking != nil {
		tx.trackPart(q, p)
	}
}

// trackPart tracks the keys that a part reads. The tracker knows only the session's database and its shared connections.
func (tx *transaction) trackPart(q *request, p *txPart) {
	s, srv := tx.owner, p.b.srv
	var keys []string
	for _, i := range p.commands {
		r := tx.request(i)
		if keys = append(keys, s.tracking.keysOf(r.Cmd, r.Args, r.Keys)...); r.DB != s.db || p.b.key != s.poolKey() || tx.staged || r.Spreads() {
			srv = nil
		}
	}
	s.l.tracker.track(s, q, srv, keys)
}

// txJoin merges the replies to the pieces of one command.
type txJoin struct {
	merge.Parts
	readonly bool
}

// bySlot returns the transaction with each command that spans slots, such as MSET, replaced by one per slot. joins is
// parallel to the original commands, and nil for those that are unchanged.
func (tx *transaction) bySlot() (_ *transaction, joins []*txJoin) {
	joins = make([]*txJoin, len(tx.commands))
	if !slices.ContainsFunc(tx.commands, func(c queued) bool { return c.slot == everySlot }) {
		return tx, joins
	}
	next := *tx
	next.commands, next.frames = nil, make([]byte, 0, len(tx.frames))
	add := func(c queued, slot int, frames []byte) {
		c.slot, c.end = slot, len(frames)
		next.commands, next.frames = append(next.commands, c), frames
	}
	for i, c := range tx.commands {
		if c.slot != everySlot {
			add(c, c.slot, append(next.frames, tx.frame(i)...))
			continue
		}
		r, step := tx.request(i), c.cmd.Step
		j := &txJoin{merge.Parts{Kind: c.cmd.Join}, c.cmd.Flags.Has(command.FlagReadonly)}
		var slots []int
		var pieces [][][]byte
		for _, key := range r.Keys {
			slot := tx.layout.Placement.Slot(c.db, r.Args[key])
			at := slices.Index(slots, slot)
			if at < 0 {
				at, slots, pieces = len(slots), append(slots, slot), append(pieces, [][]byte{r.Args[0]})
			}
			pieces[at], j.Order = append(pieces[at], r.Args[key:key+step]...), append(j.Order, uint16(at))
		}
		for at, piece := range pieces {
			add(c, slots[at], resp.AppendCommand(next.frames, piece...))
		}
		joins[i], j.Replies = j, make([][]byte, len(pieces))
	}
	return &next, joins
}

// joinParts puts the replies of the parts into the order of the commands.
func joinParts(parts []*txPart, partOf []int, joins []*txJoin) []byte {
	out := resp.AppendArray(nil, len(joins))
	for _, p := range parts {
		_, header, ok := resp.ArrayLen(p.reply)
		p.reply, p.failed = p.reply[header:], !ok
	}
	for _, j := range joins {
		if j == nil {
			out, partOf = append(out, parts[partOf[0]].nextReply()...), partOf[1:]
			continue
		}
		for i := range j.Replies {
			j.Replies[i], partOf = parts[partOf[0]].nextReply(), partOf[1:]
		}
		out = j.AppendTo(out, j.readonly)
	}
	return out
}

// nextReply returns the reply to the part's next command.
func (p *txPart) nextReply() (reply []byte) {
	if p.failed {
		return p.reply
	}
	var scan resp.ReplyScanner
	n, err := scan.Next(p.reply)
	if n == 0 || err != nil {
		return merge.AppendUnexpected(nil)
	}
	reply, p.reply = p.reply[:n], p.reply[n:]
	return reply
}

package router

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/compose"
	"codis/router/resp"
)

const (
	// composeStep is done once a request has turned out to need a rule.
	composeStep = "compose"
	// transferStep is done once a RENAME or COPY has got no rule, for example because its names keep changing.
	transferStep = "transfer"
)

// composition is a command that package compose runs on a goroutine. It implements compose.Servers. Its slots are in flight throughout, so
// their servers stay the same.
type composition struct {
	l *loop
	// s is nil if the node settles an interrupted rename.
	s   *session
	db  int
	q   *request
	cmd *command.Command
	ctx context.Context
	// slots, servers and groups are parallel to the keys.
	slots   []uint16
	servers []*server
	groups  []int
	// lapses is the loop's count of lease lapses at dispatch. reserved is the command's part of the memory budget.
	lapses   uint64
	reserved int64
}

// composes reports whether a request can run without a rule even if its keys are in several slots.
func (s *session) composes(r *affinity.Request) bool {
	t := s.l.table
	switch {
	case s.hasDone(composeStep):
		return false
	case r.IsTransfer():
		return t.Placement.HasSplits() && t.Placement.Splits(r.DB, r.Args[1]) && t.Placement.Splits(r.DB, r.Args[2]) ||
			t.Limits.SplitTransfers && (r.TransfersBetweenIDs() || s.hasDone(transferStep))
	}
	return t.Limits.SplitBatches && r.Spreads()
}

// looksMalformed reports whether a request is not composed only because of its syntax. It gets no rule unless a server accepts that.
func (s *session) looksMalformed(r *affinity.Request) bool {
	return (r.Cmd.Name == "xread" && !r.Spreads() || r.Cmd.Name == "copy" && r.Cmd.Option(r.Args, "") > 0) && s.l.table.Limits.SplitBatches && !s.hasDone(composeStep)
}

// compose runs a request whose keys are in several slots.
func (s *session) compose(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := s.l
	r := &affinity.Request{DB: s.db, Cmd: cmd, Args: args, Keys: l.keys}
	c, taken := s.newComposition(cmd, r)
	if c == nil {
		return taken
	}
	// One server runs a read itself. It must not run a write, which a migration of one of the slots could not replay.
	if cmd.Flags.Has(command.FlagReadonly) && !slices.ContainsFunc(c.servers, func(srv *server) bool { return srv != c.servers[0] }) {
		if c.q = s.forward(cmd, c.servers[0], noSlot, frame); c.q != nil {
			c.enter(args, c.servers[0])
		}
		return true
	}
	if !s.enterExclusive() {
		return false
	}
	c.q = s.suspend(cmd, requestBackground)
	c.enter(args, nil)
	call := newCall(cmd, args, l.keys)
	call.ValidateOnly = s.looksMalformed(r)
	c.run(call, func(reply []byte) {
		if reply == nil {
			s.redo(c.q, resp.AppendCommandStrings(nil, call.Args...), composeStep)
		} else {
			l.wake(c.q, reply)
		}
	})
	return true
}

// composes reports whether a queued command on several slots can run just before its transaction, which then must only read.
func (tx *transaction) composes(r *affinity.Request) bool {
	return r.Cmd.Flags.Has(command.FlagReadonly) && r.DB == tx.owner.db && tx.owner.composes(r) && r.Cmd.Option(r.Args, "block") == 0 && !tx.writes
}

// placeComposed is like place for such a command. It needs no slot if the transaction is split.
func (t *txState) placeComposed(r *affinity.Request) (int, error) {
	if !t.open.splits {
		return noSlot, &crossSlot{error: errCrossSlot, use: affinity.Use{Kind: topology.AffinityCommand, Keys: r.AppendKeys(nil)}}
	}
	t.open.split = true
	return noSlot, nil
}

// awaitComposed reports whether those commands have their replies. If not, the caller must stop and return taken as its result.
func (t *txState) awaitComposed(s *session, exec *command.Command) (ready, taken bool) {
	for ; t.open.composed < len(t.open.commands); t.open.composed++ {
		i := t.open.composed
		queued := &t.open.commands[i]
		if queued.slot != noSlot || queued.rewrite != nil || queued.denied != nil || !t.open.request(i).Spreads() {
			continue
		}
		r := t.open.request(i)
		c, taken := s.newComposition(exec, r)
		if c == nil || !s.enterExclusive() {
			return false, taken
		}
		c.q = s.l.newRequest(nil, 0)
		c.q.readonly, c.q.needsLease = true, s.l.needsLease(exec)
		s.l.enterAll(c.q, c.slots)
		resume := s.awaitStep(r.Cmd.Name)
		c.run(newCall(r.Cmd, r.Args, r.Keys), func(reply []byte) {
			if s.l.freeRequest(c.q); reply != nil {
				queued.rewrite = constantReply(reply)
			} else if s.stepsDone = append(s.stepsDone, composeStep); t.open != nil {
				t.placeAll(s)
			}
			resume()
		})
		return false, false
	}
	return true, false
}

// newComposition finds the servers of a request, for which cmd is waiting. If the result is nil, the caller must stop and return taken.
func (s *session) newComposition(cmd *command.Command, r *affinity.Request) (_ *composition, taken bool) {
	l := s.l
	c := &composition{l: l, s: s, db: s.db, cmd: r.Cmd, lapses: l.lapses}
	l.splitter.stamp++
	for _, at := range r.Keys {
		slot := l.table.Placement.Slot(s.db, r.Args[at])
		if srv, taken := s.masterOf(cmd, slot); srv == nil {
			return nil, taken
		}
		c.add(slot, l.servers[l.splitter.pickOnce(s, l.table.Slots[slot], cmd)])
	}
	return c, false
}

func (c *composition) add(slot int, srv *server) {
	c.slots, c.servers, c.groups = append(c.slots, uint16(slot)), append(c.servers, srv), append(c.groups, srv.Group)
}

func newCall(cmd *command.Command, args [][]byte, keys []int) *compose.Call {
	call := &compose.Call{Name: cmd.Name, Keys: slices.Clone(keys)}
	for _, arg := range args {
		call.Args = append(call.Args, string(arg))
	}
	return call
}

// enter counts the request in its slots, and tracks its keys.
func (c *composition) enter(args [][]byte, from *server) {
	s, l := c.s, c.l
	l.enterAll(c.q, c.slots)
	if s.tracking != nil {
		l.tracker.track(s, c.q, from, s.tracking.keysOf(c.cmd, args, l.keys))
	}
}

// run starts the command. done gets its reply, or nil if it needs a rule.
func (c *composition) run(call *compose.Call, done func(reply []byte)) {
	l := c.l
	call.Servers, call.Groups, call.Protocol, call.Version = c, c.groups, c.s.protocol, l.table.Version
	l.r.spawn(func(ctx context.Context) {
		c.ctx = ctx
		reply, err := call.Run()
		if refusal, ok := errors.AsType[compose.Refusal](err); ok {
			reply = []byte(refusal)
		}
		if call.Unsettled {
			l.r.unsettledRename.Store(true)
		}
		l.post(func() {
			l.r.budget.used.Add(-c.reserved)
			done(reply)
		})
	})
}

// Reserve implements compose.Servers.
func (c *composition) Reserve(n int64) bool {
	r := c.l.r
	ok := r.budget.reserve(n, r.MemoryBudget()/4*3)
	if ok {
		c.reserved += n
	}
	return ok
}

// Do implements compose.Servers.
func (c *composition) Do(steps ...compose.Step) [][]byte {
	return c.roundTrip(len(steps), func(i int, done func(reply []byte)) {
		frame := resp.AppendCommandStrings(nil, steps[i].Args...)
		if b, q := c.newPart(steps[i], len(frame), done); b != nil {
			q.then = func(_ *loop, q *request, reply []byte) { c.finishPart(q, reply, done) }
			b.send(q, frame)
		}
	})
}

// Exec implements compose.Servers.
func (c *composition) Exec(steps ...compose.Step) []byte {
	return c.roundTrip(1, func(_ int, done func(reply []byte)) {
		tx, all := &transaction{owner: c.s}, make([]int, len(steps))
		for i, step := range steps {
			tx.frames, all[i] = resp.AppendCommandStrings(tx.frames, step.Args...), i
			tx.commands = append(tx.commands, queued{cmd: command.Lookup([]byte(step.Args[0])), slot: noSlot, db: c.s.db, end: len(tx.frames)})
		}
		if b, q := c.newPart(steps[0], 2*len(tx.frames), done); b != nil && b.state == backendReady && !b.transacts {
			c.finishPart(q, b.srv.appendError(nil, errNoTransactions), done)
		} else if b != nil {
			tx.send(b, q, all, func(_ *loop, reply []byte) {
				if reason, aborted := bytes.CutPrefix(reply, []byte(abortedPrefix)); aborted {
					reply = append([]byte("-"), reason...)
				}
				c.finishPart(q, reply, done)
			})
		}
	})[0]
}

// roundTrip calls send n times on the loop, and waits for the replies.
func (c *composition) roundTrip(n int, send func(i int, done func(reply []byte))) [][]byte {
	if n == 0 {
		return nil
	}
	replies, missing, arrived := make([][]byte, n), n, make(chan struct{})
	c.l.post(func() {
		for i := range n {
			send(i, func(reply []byte) {
				if replies[i] = []byte(compose.ErrNoMemory); len(reply) < smallRequest || c.Reserve(int64(len(reply))) {
					replies[i] = bytes.Clone(reply)
				}
				if missing--; missing == 0 {
					close(arrived)
				}
			})
		}
	})
	select {
	case <-arrived:
		return replies
	case <-c.ctx.Done():
		return slices.Repeat([][]byte{[]byte("-ERR the node is stopping, outcome unknown\r\n")}, n)
	}
}

// newPart returns the connection and request for a step of the given size, or passes an error to done.
func (c *composition) newPart(step compose.Step, size int, done func(reply []byte)) (b *backend, q *request) {
	s, l, srv, cmd := c.s, c.l, c.servers[step.Key], command.Lookup([]byte(step.Args[0]))
	if cmd == nil {
		cmd = c.cmd
	}
	var err error
	switch {
	case c.q.needsLease && (!l.leased() || l.lapses != c.lapses): // the slots may have migrated
		err = errBackendNoLease
	case srv.retired:
		err = errBackendAbandoned
	case s == nil:
		b, err = srv.ownConnection(c.db)
	default:
		s.path.large = size >= largeRequest
		b, err = s.connection(srv, cmd)
	}
	if err != nil {
		c.q.lost = true
		done(srv.appendError(nil, err))
		return nil, nil
	}
	q = l.newRequest(nil, uint8(cmd.Family))
	q.origin, q.needsLease, q.readonly, q.values = s, c.q.needsLease, !isWrite(cmd) || step.IsValidation(), 1
	l.enter(q, int(c.slots[step.Key]))
	return b, q
}

func (c *composition) finishPart(q *request, reply []byte, done func(reply []byte)) {
	c.q.lost = c.q.lost || q.lost
	c.l.freeRequest(q)
	done(reply)
}

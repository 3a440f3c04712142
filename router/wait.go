package router

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// WAIT is sent to each master that the session has written to. It blocks, so it uses dedicated connections. Redis waits only up to
// the last write of the calling connection, so a PUBLISH is sent first to cover all earlier writes (COMMANDS W1).

// waitStep is the timeout of each WAIT sent to a server. The WAIT is repeated as needed, so that it does not keep blocking long
// after its client has disconnected.
const waitStep = time.Second

// groupSet has a bit for each group. Beyond 64, groups share bits, which only causes extra queries.
type groupSet uint64

const allGroups = groupSet(math.MaxUint64)

func setOf(group int) groupSet { return 1 << (group & 63) }

// writeSet has the groups that a session has written to.
type writeSet struct {
	// groups have writes that no WAIT has confirmed. doubted may have lost such writes, and replaced confirmed ones. last is what the last
	// WAIT has covered.
	groups, doubted, replaced, last groupSet
	// confirmed has, for the other groups, the highest counts that WAIT has returned since the last write, and then those of WAITAOF.
	confirmed map[groupSet][3]int64
	// waiting is the session's WAIT in progress, or nil.
	waiting *wait
}

// doubtWrites marks earlier writes to these groups as possibly lost, because the master process has changed.
func (l *loop) doubtWrites(groups groupSet) {
	for _, s := range l.sessions {
		s.writes.doubted |= s.writes.groups & groups
		for group := range s.writes.confirmed {
			s.writes.replaced |= group & groups
		}
	}
}

// due returns the groups whose writes are not known to have the wanted counts. If there is none, the last WAIT is repeated.
func (ws *writeSet) due(t *routing.Table, wanted []int64) (groups groupSet) {
	for group, counts := range ws.confirmed {
		for i, n := range wanted {
			if counts[len(wanted)-1+i] < n {
				groups |= group
			}
		}
	}
	var present groupSet
	for _, index := range t.Masters {
		present |= setOf(t.Targets[index].Group)
	}
	if (groups|ws.groups)&present == 0 {
		groups = ws.last
	}
	ws.doubted |= groups & ws.replaced
	return (groups | ws.groups) & present
}

// confirm records a wait's counts for the groups that have reached them.
func (ws *writeSet) confirm(w *wait) {
	for _, b := range w.backends {
		group := setOf(b.srv.Group)
		counts := ws.confirmed[group]
		if group&ws.last&^w.short == 0 || slices.Max(w.wanted) <= 0 {
			continue
		}
		if ws.groups&group != 0 {
			counts, ws.groups, ws.replaced = [3]int64{}, ws.groups&^group, ws.replaced&^group
		}
		for i, n := range w.wanted {
			at := len(w.wanted) - 1 + i
			counts[at] = max(counts[at], n, w.least[i])
		}
		if ws.confirmed == nil {
			ws.confirmed = map[groupSet][3]int64{}
		}
		ws.confirmed[group] = counts
	}
}

// wait is a WAIT or WAITAOF in progress.
type wait struct {
	q *request
	// backends has a dedicated connection to each master.
	backends []*backend
	// wanted holds the requested counts, and least holds the lowest counts that any master has returned. Both list numlocal
	// (WAITAOF only), then numreplicas.
	wanted, least []int64
	// short has the groups that have not reached them.
	short groupSet
	// until is the deadline in loop time, or 0.
	until int64
	// before holds each master's offset before the PUBLISH. It is nil for WAIT.
	before  map[*backend]int64
	missing int
	refusal []byte
}

// wait handles WAIT and WAITAOF.
func (ws *writeSet) wait(s *session, cmd *command.Command, args [][]byte) (taken bool) {
	l := s.l
	w := new(wait)
	if refusal := w.parse(args, l.now); refusal != "" {
		s.respond(cmd, []byte(refusal))
		return true
	}
	ws.last = ws.due(l.table, w.wanted)
	if free, onReply := s.awaitPromotion(cmd, cmp.Or(ws.last, allGroups)); !free {
		return onReply
	}
	if ws.doubted != 0 {
		ws.doubted, ws.replaced = 0, ws.replaced&^ws.doubted
		s.respond(cmd, w.reply())
		return true
	}
	masters := l.table.Owners // if the session has written nothing (COMMANDS W2)
	if ws.last != 0 {
		masters = l.table.Masters
	}
	var at []*backend
	for _, index := range masters {
		srv := l.servers[index]
		if ws.last != 0 && ws.last&setOf(srv.Group) == 0 {
			continue
		}
		b, err := srv.acquireDedicated(s)
		if err == nil {
			at = append(at, b)
			continue
		}
		for _, b := range at {
			b.owner = nil
		}
		if err == errNoDedicated {
			return s.awaitDedicated(cmd)
		}
		s.failAt(cmd, srv, err)
		return true
	}
	if len(at) == 0 {
		s.fail(cmd, l.noOwner(0))
		return true
	}
	w.q, w.missing = s.suspend(cmd, requestBackground), len(at)
	w.backends, ws.waiting = at, w
	for i := range w.least {
		w.least[i] = math.MaxInt64
	}
	if len(w.wanted) > 1 {
		w.before = map[*backend]int64{}
	}
	for _, b := range at {
		mark := l.newRequest(nil, 0)
		mark.readonly, mark.then = true, func(l *loop, q *request, reply []byte) {
			if resp.IsError(reply) && !q.lost { // without the PUBLISH, WAIT would cover no writes
				w.refusal = bytes.Clone(reply)
			}
			l.freeRequest(q)
		}
		if w.before != nil {
			b.request(infoReplicationFrame, func(reply []byte) {
				info, _, _ := resp.ParseReply(reply) // a failure only makes the count more cautious
				w.before[b] = resp.ParseInfo(info.Text()).Int("master_repl_offset")
			})
		}
		b.send(mark, markFrame)
		w.send(b, 0)
	}
	return true
}

var markFrame = resp.AppendCommandStrings(nil, "PUBLISH", fence.Prefix+"wait", "")

// parse reads WAIT numreplicas timeout, or WAITAOF numlocal numreplicas timeout.
func (w *wait) parse(args [][]byte, now int64) (refusal string) {
	last := len(args) - 1
	for _, arg := range args[1:last] {
		n, err := strconv.ParseInt(string(arg), 10, 64)
		if err != nil {
			return notIntText
		}
		w.wanted = append(w.wanted, n)
	}
	ms, err := strconv.ParseInt(string(args[last]), 10, 64)
	switch {
	case err != nil || ms > (math.MaxInt64-now)/int64(time.Millisecond):
		return notIntTimeoutText
	case ms < 0:
		return negativeText
	case ms > 0:
		w.until = now + ms*int64(time.Millisecond)
	}
	w.least = make([]int64, len(w.wanted))
	return ""
}

// send sends WAIT to one master. others is the number of replicas outside the group that it is expected to count.
func (w *wait) send(b *backend, others int64) {
	l := b.l
	step := min(waitStep, l.table.Limits.BackendTimeout/2)
	if w.until > 0 {
		step = min(step, time.Duration(w.until-l.now))
	}
	args, replicas := []string{"WAIT"}, w.wanted[len(w.wanted)-1]
	if len(w.wanted) > 1 {
		args = []string{"WAITAOF", strconv.FormatInt(w.wanted[0], 10)}
	}
	args = append(args, strconv.FormatInt(min(replicas, math.MaxInt32)+others, 10), strconv.FormatInt(max(step.Milliseconds(), 1), 10))
	var counted []byte
	b.request(resp.AppendCommandStrings(nil, args...), func(reply []byte) { counted = bytes.Clone(reply) })
	info := l.newRequest(nil, 0)
	info.readonly, info.then = true, func(l *loop, q *request, reply []byte) {
		if q.lost || isTransient(counted) || b.srv.role != routing.RoleMaster {
			counted = w.none() // the replicas' state is unknown
		}
		l.freeRequest(q)
		w.onReply(b, counted, routing.ParseReplicas(reply))
	}
	b.send(info, infoReplicationFrame)
}

// onReply handles a master's reply, counting only the group's own replicas.
func (w *wait) onReply(b *backend, reply []byte, listed []routing.Replica) {
	l := b.l
	r, _, err := resp.ParseReply(reply)
	counts := []resp.Reply{r}
	if r.Kind == resp.KindArray {
		counts = r.Array
	}
	enough := true
	switch {
	case err != nil || r.Err() == nil && len(counts) != len(w.least):
		w.refusal = merge.AppendUnexpected(nil)
	case r.Err() != nil:
		w.refusal = bytes.Clone(reply)
	default:
		replicas, own := &counts[len(counts)-1].Int, l.table.Members[b.srv.Group]
		all := *replicas
		if *replicas = own.Among(listed, all); len(counts) > 1 {
			*replicas = own.AmongAny(listed, all, w.before[b])
		}
		for i := range counts {
			enough = enough && counts[i].Int >= w.wanted[i]
		}
		over := w.until > 0 && l.now >= w.until || w.q.sess == nil || l.closer.draining
		if !enough && !over && b.state == backendReady {
			w.send(b, all-*replicas)
			return
		}
		for i := range counts {
			w.least[i] = min(w.least[i], counts[i].Int)
		}
	}
	if b.owner = nil; !enough {
		w.short |= setOf(b.srv.Group)
	}
	if w.missing--; w.missing > 0 {
		return
	}
	w.q.start = l.now // time spent waiting does not count as latency
	if reply = w.refusal; reply == nil {
		reply = w.reply()
	}
	if s := w.q.sess; s != nil {
		if s.writes.waiting = nil; w.refusal == nil {
			s.writes.confirm(w)
		}
	}
	l.wake(w.q, reply)
}

// unblock implements CLIENT UNBLOCK: it ends the wait as if it had timed out, or with an error. If the WAIT on a server cannot be
// unblocked, the wait ends up to waitStep later.
func (w *wait) unblock(withError bool) {
	if withError {
		w.refusal = []byte(unblockedText)
	}
	for _, b := range w.backends {
		w.until = b.l.now
		if shared, err := b.srv.ready(0); err == nil && b.owner == w.q.sess && b.clientID != 0 {
			shared.sendInternal(string(resp.AppendCommandStrings(nil, "CLIENT", "UNBLOCK", strconv.FormatInt(b.clientID, 10))))
		}
	}
}

func (w *wait) reply() []byte {
	if len(w.least) == 1 {
		return resp.AppendInt(nil, w.least[0])
	}
	b := resp.AppendArray(nil, len(w.least))
	for _, n := range w.least {
		b = resp.AppendInt(b, n)
	}
	return b
}

// none returns the reply of a master without replicas.
func (w *wait) none() []byte {
	return (&wait{least: make([]int64, len(w.least))}).reply()
}

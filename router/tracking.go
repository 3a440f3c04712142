package router

import (
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// A client with CLIENT TRACKING keeps what it has read, and is told when that changes. Its requests
// go over tracked connections, over which a server tells of the next change of each key that was
// read there (see waiters.go). The loop remembers which client has read what.
//
//	read ─► reply ─► remembered ─► the server tells of a change ─────────────────► told, forgotten
//	          │                └─► hold, lost connection, lost lease, too many keys ──►│
//	          └─ nobody would tell of the next change ────────────────────────────────►│

// maxInvalidatedKeys is how many keys a message names. Who has to forget more is told to forget everything.
const maxInvalidatedKeys = 1000

// tracker records which of a loop's clients cache which keys, and sends them invalidations.
type tracker struct {
	l       *loop
	clients int // with tracking enabled
	// readers has sorted client IDs, by slot and key. entries counts them, and bytes estimates their memory.
	readers        map[int]map[string][]int64
	entries, bytes int
}

// tracking is what a session has asked for with CLIENT TRACKING.
type tracking struct {
	mode trackingMode
	// noLoop is NOLOOP. It has no effect: clients share the connections to servers, which don't
	// know whose a change was. To forget a key too often does no harm.
	noLoop bool
	// caching says that CLIENT CACHING came before: the next request, or transaction, is an
	// exception.
	caching bool
}

// trackingMode says which reads are tracked.
type trackingMode uint8

const (
	trackAll trackingMode = iota
	// trackOptIn: those behind CLIENT CACHING YES.
	trackOptIn
	// trackOptOut: all but those behind CLIENT CACHING NO.
	trackOptOut
)

// wanted says whether the current request is tracked.
func (t *tracking) wanted() bool { return t.caching == (t.mode == trackOptIn) }

// option is the mode's option.
func (m trackingMode) option() string { return [...]string{"", "optin", "optout"}[m] }

// configure answers CLIENT TRACKING. The session uses other connections from here on, so it waits for the replies
// that come over the old ones.
func (tr *tracker) configure(s *session, cmd *command.Command, args [][]byte) (taken bool) {
	if s.pending > 0 {
		return s.awaitReplies()
	}
	next, refusal := parseTracking(args[3:])
	switch on := command.OptionName(args[2]); {
	case refusal != "":
	case on == "off":
		tr.disable(s)
	case on != "on":
		refusal = syntaxText
	case s.protocol != resp.RESP3:
		refusal = "-ERR CLIENT TRACKING needs RESP3, see HELLO 3\r\n"
	case s.tracking != nil && s.tracking.mode != next.mode && s.tracking.mode != trackAll && next.mode != trackAll:
		refusal = "-ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.\r\n"
	default:
		if s.tracking == nil {
			tr.clients++
		}
		s.tracking = next
	}
	if refusal == "" {
		refusal = okText
	}
	s.answer(cmd, []byte(refusal))
	return true
}

func parseTracking(options [][]byte) (t *tracking, refusal string) {
	t = new(tracking)
	for _, option := range options {
		switch word := command.OptionName(option); {
		case word == "redirect" || word == "bcast" || word == "prefix":
			return nil, "-ERR CLIENT TRACKING with " + strings.ToUpper(word) + " is not supported by this proxy: clients receive RESP3 invalidations only for keys that they have read\r\n"
		case word == "noloop":
			t.noLoop = true
		case word != "optin" && word != "optout":
			return nil, syntaxText
		case t.mode != trackAll && t.mode.option() != word:
			return nil, "-ERR You can't specify both OPTIN mode and OPTOUT mode\r\n"
		case word == "optin":
			t.mode = trackOptIn
		default:
			t.mode = trackOptOut
		}
	}
	return t, ""
}

// disable is called when the client wants it, changes its protocol or leaves.
func (tr *tracker) disable(s *session) {
	if s.tracking == nil {
		return
	}
	s.tracking = nil
	if tr.clients--; tr.clients == 0 {
		tr.readers, tr.entries, tr.bytes = nil, 0, 0
	}
}

// setCaching answers CLIENT CACHING.
func (t *tracking) setCaching(arg []byte) []byte {
	yes, reply := command.OptionIs(arg, "yes"), okText
	switch {
	case t == nil:
		reply = "-ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled\r\n"
	case !yes && !command.OptionIs(arg, "no"):
		reply = syntaxText
	case yes && t.mode != trackOptIn:
		reply = "-ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.\r\n"
	case !yes && t.mode != trackOptOut:
		reply = "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.\r\n"
	default:
		t.caching = true
	}
	return []byte(reply)
}

// redirection is what CLIENT GETREDIR answers: 0 for a client that is told itself, -1 for one that is not tracked.
func (t *tracking) redirection() int64 {
	if t == nil {
		return -1
	}
	return 0
}

// info is the reply to CLIENT TRACKINGINFO.
func (t *tracking) info() []byte {
	flags := []string{"off"}
	if t != nil {
		flags[0] = "on"
		if t.mode != trackAll {
			flags = append(flags, t.mode.option())
		}
		if t.caching {
			flags = append(flags, map[trackingMode]string{trackOptIn: "caching-yes", trackOptOut: "caching-no"}[t.mode])
		}
		if t.noLoop {
			flags = append(flags, "noloop")
		}
	}
	b := resp.AppendBulkString(resp.AppendMap(nil, 3), "flags")
	b = resp.AppendSet(b, len(flags))
	for _, flag := range flags {
		b = resp.AppendBulkString(b, flag)
	}
	b = resp.AppendInt(resp.AppendBulkString(b, "redirect"), t.redirection())
	return resp.AppendArray(resp.AppendBulkString(b, "prefixes"), 0)
}

// endRequest is called outside transactions. CLIENT CACHING applies only to the next command or transaction.
func (t *tracking) endRequest(cmd *command.Command) {
	t.caching = t.caching && cmd != nil && strings.HasPrefix(cmd.Name, "client|")
}

// keysOf returns the keys of a request that the client may keep, args[i] for each i of at. Scripts may read all keys
// that they declare.
func (t *tracking) keysOf(cmd *command.Command, args [][]byte, at []int) (keys []string) {
	if !cmd.Flags.Has(command.FlagReadonly) && cmd.Family != command.FamilyScripting || !t.wanted() {
		return nil
	}
	for _, i := range at {
		keys = append(keys, string(args[i]))
	}
	return keys
}

// trackPart follows a request that reads some of the keys of a command: those for which has is true.
func (tr *tracker) trackPart(s *session, q *request, b *backend, cmd *command.Command, args [][]byte, has func(k int) bool) {
	if s.tracking == nil {
		return
	}
	var at []int
	for i := cmd.First; i < len(args); i += cmd.Step {
		if has((i - cmd.First) / cmd.Step) {
			at = append(at, i)
		}
	}
	tr.track(s, q, b.srv, s.tracking.keysOf(cmd, args, at))
}

// track remembers what a request has read when its reply has come. from is the server that it goes to; nil says that
// nobody will tell of changes.
func (tr *tracker) track(s *session, q *request, from *server, keys []string) {
	if len(keys) == 0 {
		return
	}
	id, at, then := s.id, s.poolKey(), q.then
	q.then = func(l *loop, q *request, reply []byte) {
		if s.path.durable || from != nil && !from.tracks(at) {
			from = nil
		}
		failed := resp.IsError(reply)
		if then != nil {
			then(l, q, reply)
		} else {
			l.complete(q, reply)
		}
		if s := l.sessions[id]; s != nil && s.tracking != nil && !failed {
			tr.record(s, keys, from)
		}
	}
}

// tracks says whether the server tells of what is read over the shared connection of a lane.
func (s *server) tracks(at poolKey) bool {
	return int(at) < len(s.conns) && s.conns[at] != nil && s.conns[at].tracks
}

// record notes keys that the client keeps. Those whose next change nobody would tell of are taken back at once: a
// server tells nothing of what happens elsewhere after a move (COMMANDS I3).
func (tr *tracker) record(s *session, keys []string, from *server) {
	l := tr.l
	var untold []string
	for _, key := range keys {
		slot := topology.SlotOf([]byte(key))
		if r := l.table.Slots[slot]; from == nil || r == nil || r.Group != from.Group || !l.leased() {
			untold = append(untold, key)
			continue
		}
		if tr.readers == nil {
			tr.readers = make(map[int]map[string][]int64)
		}
		if tr.readers[slot] == nil {
			tr.readers[slot] = make(map[string][]int64)
		}
		readers := tr.readers[slot][key]
		if i, known := slices.BinarySearch(readers, s.id); !known {
			tr.readers[slot][key] = slices.Insert(readers, i, s.id)
			tr.entries++
			tr.bytes += trackedKeyCost + len(key)
		}
	}
	if len(untold) > 0 {
		s.push(invalidation(untold))
	}
	for tr.entries > l.share(l.table.Limits.TrackedKeys) || tr.bytes > l.queueLimit()/2 {
		tr.evictOne()
	}
}

// evictOne makes room.
func (tr *tracker) evictOne() {
	for _, keys := range tr.readers {
		for key := range keys {
			tr.invalidateKey(key)
			return
		}
	}
}

// invalidateKey tells the clients that keep a key that it has changed.
func (tr *tracker) invalidateKey(key string) {
	slot := topology.SlotOf([]byte(key))
	readers := tr.readers[slot][key]
	if len(readers) == 0 {
		return
	}
	tr.entries -= len(readers)
	tr.bytes -= len(readers) * (trackedKeyCost + len(key))
	if delete(tr.readers[slot], key); len(tr.readers[slot]) == 0 {
		delete(tr.readers, slot)
	}
	for _, id := range readers {
		if s := tr.l.sessions[id]; s != nil && s.tracking != nil {
			s.push(invalidation([]string{key}))
		}
	}
}

// removeSlots forgets what was read in some slots, and returns who keeps which keys of them.
func (tr *tracker) removeSlots(in func(slot int) bool) map[*session][]string {
	kept := make(map[*session][]string)
	for slot, keys := range tr.readers {
		if !in(slot) {
			continue
		}
		delete(tr.readers, slot)
		for key, readers := range keys {
			tr.entries -= len(readers)
			tr.bytes -= len(readers) * (trackedKeyCost + len(key))
			for _, id := range readers {
				if s := tr.l.sessions[id]; s != nil && s.tracking != nil {
					kept[s] = append(kept[s], key)
				}
			}
		}
	}
	return kept
}

// adopt is called with the next table. Clients forget what they have read in slots that are on hold, or have
// another master: nobody would tell them of changes there.
func (tr *tracker) adopt(t *routing.Table) {
	if len(tr.readers) == 0 {
		return
	}
	moved := func(slot int) bool {
		was, is := tr.l.table.Slots[slot], t.Slots[slot]
		return was == nil || is == nil || tr.l.table.Targets[was.Master] != t.Targets[is.Master]
	}
	for s, keys := range tr.removeSlots(moved) {
		s.push(invalidation(keys))
	}
}

// invalidateGroup is called when the servers of a group don't tell of changes any more, or may have told of some that nobody
// heard of; 0 stands for all groups.
func (tr *tracker) invalidateGroup(group int) {
	if len(tr.readers) == 0 {
		return
	}
	for s := range tr.removeSlots(func(slot int) bool {
		r := tr.l.table.Slots[slot]
		return group == 0 || r == nil || r.Group == group
	}) {
		s.push(invalidation(nil))
	}
}

// tell has the client forget keys; nil stands for everything. The message comes behind all replies that were there
// before it, also those that wait for their turn: they may have an old value, and the client would keep it for good
// (COMMANDS I2).
func invalidation(keys []string) []byte {
	message := resp.AppendBulkString(resp.AppendPush(nil, 2), "invalidate")
	if keys == nil || len(keys) > maxInvalidatedKeys {
		message = resp.AppendNull(message)
	} else {
		message = resp.AppendArray(message, len(keys))
		for _, key := range keys {
			message = resp.AppendBulkString(message, key)
		}
	}
	return message
}

// invalidateGroup drops everything cached from a group, or from all groups for 0.
func (l *loop) invalidateGroup(group int) {
	if l.hot != nil {
		l.hot.InvalidateAll()
	}
	l.tracker.invalidateGroup(group)
}

// onInvalidation takes a message of a tracked connection: some keys have changed, or all.
func (b *backend) onInvalidation(message []byte) {
	r, _, err := resp.ParseReply(message)
	if err != nil || len(r.Array) != 2 || r.Array[0].Text() != "invalidate" {
		return
	}
	if r.Array[1].IsNil() {
		b.trackingLost()
		return
	}
	for _, key := range r.Array[1].Array {
		b.l.blocker.invalidateKey(waitKey{b.key.db(), string(key.Str)})
		b.l.tracker.invalidateKey(string(key.Str))
		if b.l.hot != nil {
			b.l.hot.InvalidateName(b.key.db(), key.Str)
		}
	}
}

// trackingLost notes that the server does not tell of the keys any more that were asked for over
// the connection.
func (b *backend) trackingLost() {
	if b.dedicated || b.durable != nil { // nobody relied on it
		return
	}
	b.l.invalidateGroup(b.srv.Group)
	b.l.blocker.invalidateDB(b.srv, b.key.db())
}

// pingTracked is called at each tick: a server that hangs would tell nothing, and give no error.
func (l *loop) pingTracked() {
	if len(l.blocker.queues)+len(l.tracker.readers) == 0 || l.ticks%pingTicks > 0 {
		return
	}
	for _, s := range l.servers {
		for _, b := range s.conns {
			if b != nil && b.key.tracked() && b.state == backendReady {
				b.sendInternal(pingFrame)
			}
		}
	}
}

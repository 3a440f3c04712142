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

// maxNamed is how many keys a message names. Who has to forget more is told to forget everything.
const maxNamed = 1000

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

// word is the mode's option.
func (m trackingMode) word() string { return [...]string{"", "optin", "optout"}[m] }

// setTracking answers CLIENT TRACKING. The session uses other connections from here on, so it waits for the replies
// that come over the old ones.
func (s *session) setTracking(cmd *command.Command, args [][]byte) (taken bool) {
	if s.pending > 0 {
		return s.awaitReplies()
	}
	next, refusal := s.parseTracking(args[3:])
	switch on := command.OptionName(args[2]); {
	case refusal != "":
	case on == "off":
		s.endTracking()
	case on != "on":
		refusal = syntaxText
	case s.protocol != resp.RESP3:
		refusal = "-ERR CLIENT TRACKING needs RESP3, see HELLO 3\r\n"
	case s.tracking != nil && s.tracking.mode != next.mode && s.tracking.mode != trackAll && next.mode != trackAll:
		refusal = "-ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.\r\n"
	default:
		if s.tracking == nil {
			s.l.trackers++
		}
		s.tracking = next
	}
	if refusal == "" {
		refusal = okText
	}
	s.answer(cmd, []byte(refusal))
	return true
}

func (s *session) parseTracking(options [][]byte) (t *tracking, refusal string) {
	t = new(tracking)
	for _, option := range options {
		switch word := command.OptionName(option); {
		case word == "redirect" || word == "bcast" || word == "prefix":
			return nil, "-ERR CLIENT TRACKING with " + strings.ToUpper(word) + " is not supported by this proxy: clients receive RESP3 invalidations only for keys that they have read\r\n"
		case word == "noloop":
			t.noLoop = true
		case word != "optin" && word != "optout":
			return nil, syntaxText
		case t.mode != trackAll && t.mode.word() != word:
			return nil, "-ERR You can't specify both OPTIN mode and OPTOUT mode\r\n"
		case word == "optin":
			t.mode = trackOptIn
		default:
			t.mode = trackOptOut
		}
	}
	return t, ""
}

// endTracking is called when the client wants it, changes its protocol or leaves.
func (s *session) endTracking() {
	if s.tracking == nil {
		return
	}
	s.tracking = nil
	if s.l.trackers--; s.l.trackers == 0 {
		s.l.reads, s.l.numReads, s.l.readBytes = nil, 0, 0
	}
}

// setCaching answers CLIENT CACHING.
func (s *session) setCaching(cmd *command.Command, arg []byte) {
	t, yes, reply := s.tracking, command.OptionIs(arg, "yes"), okText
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
	s.answer(cmd, []byte(reply))
}

// redirection is what CLIENT GETREDIR answers: 0 for a client that is told itself, -1 for one that is not tracked.
func (s *session) redirection() int64 {
	if s.tracking == nil {
		return -1
	}
	return 0
}

// trackingInfo is the reply to CLIENT TRACKINGINFO.
func (s *session) trackingInfo() []byte {
	flags := []string{"off"}
	if t := s.tracking; t != nil {
		flags[0] = "on"
		if t.mode != trackAll {
			flags = append(flags, t.mode.word())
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
	b = resp.AppendInt(resp.AppendBulkString(b, "redirect"), s.redirection())
	return resp.AppendArray(resp.AppendBulkString(b, "prefixes"), 0)
}

// endException is called after each request: CLIENT CACHING is for one, or for a transaction.
func (s *session) endException() {
	if s.tx == nil && (s.lastCommand == nil || !strings.HasPrefix(s.lastCommand.Name, "client|")) {
		s.tracking.caching = false
	}
}

// readKeys returns the keys of a request that the client may keep, args[i] for each i of at. Scripts may read all keys
// that they declare.
func (s *session) readKeys(cmd *command.Command, args [][]byte, at []int) (keys []string) {
	if !cmd.Flags.Has(command.FlagReadonly) && cmd.Family != command.FamilyScripting || !s.tracking.wanted() {
		return nil
	}
	for _, i := range at {
		keys = append(keys, string(args[i]))
	}
	return keys
}

// followPart follows a request that reads some of the keys of a command: those for which has is true.
func (s *session) followPart(q *request, b *backend, cmd *command.Command, args [][]byte, has func(k int) bool) {
	if s.tracking == nil {
		return
	}
	var at []int
	for i := cmd.First; i < len(args); i += cmd.Step {
		if has((i - cmd.First) / cmd.Step) {
			at = append(at, i)
		}
	}
	s.follow(q, b.srv, s.readKeys(cmd, args, at))
}

// follow remembers what a request has read when its reply has come. from is the server that it goes to; nil says that
// nobody will tell of changes.
func (s *session) follow(q *request, from *server, keys []string) {
	if len(keys) == 0 {
		return
	}
	id, at, then := s.id, s.lane(), q.then
	q.then = func(l *loop, q *request, reply []byte) {
		if s.path.durable || from != nil && !from.tells(at) {
			from = nil
		}
		failed := resp.IsError(reply)
		if then != nil {
			then(l, q, reply)
		} else {
			l.complete(q, reply)
		}
		if s := l.sessions[id]; s != nil && s.tracking != nil && !failed {
			s.remember(keys, from)
		}
	}
}

// tells says whether the server tells of what is read over the shared connection of a lane.
func (s *server) tells(at lane) bool {
	return int(at) < len(s.conns) && s.conns[at] != nil && s.conns[at].tracks
}

// remember notes keys that the client keeps. Those whose next change nobody would tell of are taken back at once: a
// server tells nothing of what happens elsewhere after a move (COMMANDS I3).
func (s *session) remember(keys []string, from *server) {
	l := s.l
	var untold []string
	for _, key := range keys {
		slot := topology.SlotOf([]byte(key))
		if r := l.table.Slots[slot]; from == nil || r == nil || r.Group != from.Group || !l.leased() {
			untold = append(untold, key)
			continue
		}
		if l.reads == nil {
			l.reads = make(map[int]map[string][]int64)
		}
		if l.reads[slot] == nil {
			l.reads[slot] = make(map[string][]int64)
		}
		readers := l.reads[slot][key]
		if i, known := slices.BinarySearch(readers, s.id); !known {
			l.reads[slot][key] = slices.Insert(readers, i, s.id)
			l.numReads++
			l.readBytes += trackedKeyCost + len(key)
		}
	}
	if len(untold) > 0 {
		s.tell(untold)
	}
	for l.numReads > l.share(l.table.Limits.TrackedKeys) || l.readBytes > l.queueLimit()/2 {
		l.forgetAny()
	}
}

// forgetAny makes room.
func (l *loop) forgetAny() {
	for _, keys := range l.reads {
		for key := range keys {
			l.forgetRead(key)
			return
		}
	}
}

// forgetRead tells the clients that keep a key that it has changed.
func (l *loop) forgetRead(key string) {
	slot := topology.SlotOf([]byte(key))
	readers := l.reads[slot][key]
	if len(readers) == 0 {
		return
	}
	l.numReads -= len(readers)
	l.readBytes -= len(readers) * (trackedKeyCost + len(key))
	if delete(l.reads[slot], key); len(l.reads[slot]) == 0 {
		delete(l.reads, slot)
	}
	for _, id := range readers {
		if s := l.sessions[id]; s != nil && s.tracking != nil {
			s.tell([]string{key})
		}
	}
}

// forgetReads forgets what was read in some slots, and returns who keeps which keys of them.
func (l *loop) forgetReads(in func(slot int) bool) map[*session][]string {
	kept := make(map[*session][]string)
	for slot, keys := range l.reads {
		if !in(slot) {
			continue
		}
		delete(l.reads, slot)
		for key, readers := range keys {
			l.numReads -= len(readers)
			l.readBytes -= len(readers) * (trackedKeyCost + len(key))
			for _, id := range readers {
				if s := l.sessions[id]; s != nil && s.tracking != nil {
					kept[s] = append(kept[s], key)
				}
			}
		}
	}
	return kept
}

// forgetMoved is called with the next table. Clients forget what they have read in slots that are on hold, or have
// another master: nobody would tell them of changes there.
func (l *loop) forgetMoved(t *routing.Table) {
	if len(l.reads) == 0 {
		return
	}
	moved := func(slot int) bool {
		was, is := l.table.Slots[slot], t.Slots[slot]
		return was == nil || is == nil || l.table.Targets[was.Master] != t.Targets[is.Master]
	}
	for s, keys := range l.forgetReads(moved) {
		s.tell(keys)
	}
}

// forgetAll is called when the servers of a group don't tell of changes any more, or may have told of some that nobody
// heard of; 0 stands for all groups.
func (l *loop) forgetAll(group int) {
	if l.hot != nil {
		l.hot.InvalidateAll()
	}
	if len(l.reads) == 0 {
		return
	}
	for s := range l.forgetReads(func(slot int) bool {
		r := l.table.Slots[slot]
		return group == 0 || r == nil || r.Group == group
	}) {
		s.tell(nil)
	}
}

// tell has the client forget keys; nil stands for everything. The message comes behind all replies that were there
// before it, also those that wait for their turn: they may have an old value, and the client would keep it for good
// (COMMANDS I2).
func (s *session) tell(keys []string) {
	message := resp.AppendBulkString(resp.AppendPush(nil, 2), "invalidate")
	if keys == nil || len(keys) > maxNamed {
		message = resp.AppendNull(message)
	} else {
		message = resp.AppendArray(message, len(keys))
		for _, key := range keys {
			message = resp.AppendBulkString(message, key)
		}
	}
	var last *request
	for q := s.head; q != nil; q = q.next {
		if q.state == requestDone || q.state == requestJoining {
			last = q
		}
	}
	if last == nil {
		s.write(message)
		return
	}
	q := s.l.newRequest(s, 0)
	q.reply = s.l.pool.Append(nil, message)
	q.next, last.next = last.next, q
	if s.tail == last {
		s.tail = q
	}
	s.pending++
	s.shelve(q)
}

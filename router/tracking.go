package router

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// Clients with CLIENT TRACKING use tracked connections, on which the server sends an invalidation for the next change of each key
// that was read. The tracker forwards it to the key's readers. It also invalidates keys whose next change could be missed: after a
// pause, a lost connection or a lost lease, or when too many keys are tracked.

// maxInvalidatedKeys is the most keys in one message. Beyond that, the client's whole cache is invalidated.
const maxInvalidatedKeys = 1000

// tracker records which of a loop's clients cache which keys, and sends them invalidations.
type tracker struct {
	l       *loop
	clients int // with tracking enabled
	// readers holds the sorted readers of each key, by slot and key. entries counts them, and bytes estimates their memory.
	readers map[int]map[string][]reader
	// databases holds the databases that keys have been read from.
	databases      map[int]bool
	entries, bytes int
	broadcast      broadcaster
	// noLoopOwners marks the ranges of pool keys, from noLoopKeyBase, that belong to a client. Only the server knows which command
	// changed a key, and it tells clients apart by connection, so a client with NOLOOP shares none (COMMANDS I6).
	noLoopOwners [maxNoLoopClients]bool
}

// maxNoLoopClients limits a loop's clients that have their own server connections. NOLOOP has no effect for further clients.
const maxNoLoopClients = 64

// reader is a client that has read a key.
type reader struct {
	id int64
	// base identifies the connections that report the key's next change; see poolKey.base.
	base poolKey
}

func (r reader) compare(other reader) int {
	return cmp.Or(cmp.Compare(r.id, other.id), cmp.Compare(r.base, other.base))
}

// tracking holds a session's CLIENT TRACKING options.
type tracking struct {
	mode trackingMode
	// prefixes are sorted, and set only with trackBroadcast.
	prefixes []string
	noLoop   bool
	// ownBase is the first pool key of the client's own connections, or 0. The client keeps them until it turns tracking off, even
	// without noLoop, because the next owner's writes would not invalidate the keys that it has read.
	ownBase poolKey
	// caching is set by CLIENT CACHING, for the next command or transaction.
	caching bool
	// scriptReads holds the keys that a script's wrapper has just reported, and unknownReads is set if the list is incomplete.
	scriptReads  []string
	unknownReads bool
}

// trackingMode selects the reads to track.
type trackingMode uint8

const (
	trackAll trackingMode = iota
	// trackOptIn tracks only reads after CLIENT CACHING YES.
	trackOptIn
	// trackOptOut tracks all reads except those after CLIENT CACHING NO.
	trackOptOut
	// trackBroadcast tracks no reads: every change of a key with one of the prefixes is reported.
	trackBroadcast
)

func (t *tracking) broadcasts() bool { return t != nil && t.mode == trackBroadcast }

// keyBase returns the pool key of the client's tracked connections to database 0.
func (t *tracking) keyBase() poolKey {
	if t.noLoop && t.ownBase != 0 {
		return t.ownBase
	}
	return trackedKeyBase
}

// trackingCommand returns the command that sets up a tracked connection.
func trackingCommand(key poolKey) []string {
	if key >= noLoopKeyBase {
		return []string{"CLIENT", "TRACKING", "ON", "NOLOOP"}
	}
	return []string{"CLIENT", "TRACKING", "ON"}
}

// wanted reports whether the current request is tracked.
func (t *tracking) wanted() bool {
	return t.mode != trackBroadcast && t.caching == (t.mode == trackOptIn)
}

// option returns the CLIENT TRACKING option that selects the mode.
func (m trackingMode) option() string { return [...]string{"", "optin", "optout", "bcast"}[m] }

// configure handles CLIENT TRACKING. Tracking changes the session's connections, so it first waits for pending replies.
func (tr *tracker) configure(s *session, cmd *command.Command, args [][]byte) (taken bool) {
	if s.pending > 0 {
		return s.awaitReplies()
	}
	const joinStep = "BCAST"
	if s.hasDone(joinStep) {
		s.respond(cmd, []byte(okText))
		return true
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
	case next.prefixes != nil && !next.broadcasts():
		refusal = "-ERR PREFIX option requires BCAST mode to be enabled\r\n"
	case s.tracking != nil && s.tracking.broadcasts() != next.broadcasts():
		refusal = "-ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.\r\n"
	case s.tracking != nil && s.tracking.mode != next.mode && s.tracking.mode != trackAll && next.mode != trackAll:
		refusal = "-ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.\r\n"
	default:
		if next.broadcasts() {
			if next.prefixes, refusal = addPrefixes(s.tracking.prefixList(), next.prefixes); refusal != "" {
				break
			}
		}
		if s.tracking == nil {
			tr.clients++
		} else {
			next.ownBase = s.tracking.ownBase
		}
		tr.reserveConnections(next)
		if s.tracking = next; next.broadcasts() {
			resume := s.awaitStep(joinStep)
			tr.broadcast.join(s, func() { tr.l.post(resume) })
			return false
		}
	}
	if refusal == "" {
		refusal = okText
	}
	s.respond(cmd, []byte(refusal))
	return true
}

// reserveConnections gives a client with NOLOOP its own pool keys, if any are free.
func (tr *tracker) reserveConnections(t *tracking) {
	if i := slices.Index(tr.noLoopOwners[:], false); i >= 0 && t.noLoop && t.ownBase == 0 && !t.broadcasts() {
		tr.noLoopOwners[i], t.ownBase = true, poolKey(noLoopKeyBase+i*maxDatabases)
	}
}

func parseTracking(options [][]byte) (t *tracking, refusal string) {
	t = new(tracking)
	broadcast := false
	for i := 0; i < len(options); i++ {
		switch arg := command.OptionName(options[i]); {
		case arg == "redirect":
			return nil, "-ERR CLIENT TRACKING with REDIRECT is not supported by this proxy: use RESP3, see HELLO 3\r\n"
		case arg == "bcast":
			broadcast = true
		case arg == "prefix" && i+1 < len(options):
			if i++; len(options[i]) > maxPrefixBytes {
				return nil, fmt.Sprintf("-ERR a prefix may have at most %d bytes\r\n", maxPrefixBytes)
			}
			t.prefixes = append(t.prefixes, string(options[i]))
		case arg == "noloop":
			t.noLoop = true
		case arg != "optin" && arg != "optout":
			return nil, syntaxText
		case t.mode != trackAll && t.mode.option() != arg:
			return nil, "-ERR You can't specify both OPTIN mode and OPTOUT mode\r\n"
		case arg == "optin":
			t.mode = trackOptIn
		default:
			t.mode = trackOptOut
		}
	}
	if broadcast && t.mode != trackAll {
		return nil, "-ERR OPTIN and OPTOUT are not compatible with BCAST\r\n"
	} else if broadcast {
		t.mode = trackBroadcast
	}
	return t, ""
}

func (t *tracking) prefixList() []string {
	if t == nil {
		return nil
	}
	return t.prefixes
}

// disable turns tracking off for a session.
func (tr *tracker) disable(s *session) {
	if s.tracking == nil {
		return
	}
	if base := s.tracking.ownBase; base != 0 { // the connections stay open for the next owner
		tr.noLoopOwners[(base-noLoopKeyBase)/maxDatabases] = false
	}
	s.tracking = nil
	tr.broadcast.leave(s)
	if tr.clients--; tr.clients == 0 {
		tr.readers, tr.entries, tr.bytes = nil, 0, 0
	}
}

// setCaching handles CLIENT CACHING.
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

// redirection returns the reply to CLIENT GETREDIR. t may be nil.
func (t *tracking) redirection() int64 {
	if t == nil {
		return -1
	}
	return 0
}

// info returns the reply to CLIENT TRACKINGINFO.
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
	b = resp.AppendStrings(resp.AppendSet(b, len(flags)), flags...)
	return resp.Append(b, "redirect", t.redirection(), "prefixes", t.prefixList())
}

// endRequest is called outside transactions. CLIENT CACHING applies only to the next command or transaction.
func (t *tracking) endRequest(cmd *command.Command) {
	t.caching = t.caching && cmd != nil && strings.HasPrefix(cmd.Name, "client|")
}

// keysOf returns the keys at the given indexes if the client may cache them. Scripts may read all declared keys.
func (t *tracking) keysOf(cmd *command.Command, args [][]byte, at []int) (keys []string) {
	if !cmd.Flags.Has(command.FlagReadonly) && cmd.Family != command.FamilyScripting || !t.wanted() {
		return nil
	}
	for _, i := range at {
		keys = append(keys, string(args[i]))
	}
	return keys
}

// trackPart is like track, but only for the keys that satisfy the predicate has.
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

// track records a request's keys when its reply arrives. from is the server that runs the request, or nil if that server will send
// no invalidations for them.
func (tr *tracker) track(s *session, q *request, from *server, keys []string) {
	if s.tracking == nil || len(keys) == 0 && q.marker == 0 { // a request with a marker may have a script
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
		if s := l.sessions[id]; s != nil && s.tracking != nil {
			t := s.tracking
			all, unknown := append(keys, t.scriptReads...), t.unknownReads
			switch t.scriptReads, t.unknownReads = nil, false; {
			case unknown:
				s.inTurn(invalidation(nil))
			case !failed:
				tr.record(s, at, all, from)
			}
		}
	}
}

// tracks reports whether a shared connection receives invalidations.
func (s *server) tracks(at poolKey) bool {
	return int(at) < len(s.conns) && s.conns[at] != nil && s.conns[at].tracks
}

// record registers a client's keys, and immediately invalidates those whose next change could be missed (COMMANDS I3).
func (tr *tracker) record(s *session, at poolKey, keys []string, from *server) {
	l, who := tr.l, reader{s.id, at.base()}
	var untracked []string
	for _, key := range keys {
		slot := l.table.Placement.Slot(at.db(), []byte(key))
		if r := l.table.Slots[slot]; from == nil || r == nil || r.Group != from.Group || !l.leased() || from.role == routing.RoleReplica && !from.health.Usable {
			untracked = append(untracked, key)
			continue
		}
		if tr.readers == nil {
			tr.readers, tr.databases = make(map[int]map[string][]reader), map[int]bool{}
		}
		tr.databases[at.db()] = true
		if tr.readers[slot] == nil {
			tr.readers[slot] = make(map[string][]reader)
		}
		readers := tr.readers[slot][key]
		if i, known := slices.BinarySearchFunc(readers, who, reader.compare); !known {
			tr.readers[slot][key] = slices.Insert(readers, i, who)
			tr.entries++
			tr.bytes += trackedKeyCost + len(key)
		}
	}
	if len(untracked) > 0 {
		s.push(invalidation(untracked))
	}
	for tr.entries > l.share(l.table.Limits.TrackedKeys) || tr.bytes > l.queueLimit()/2 {
		tr.evictOne()
	}
}

// evictOne invalidates an arbitrary key for at least one of its readers.
func (tr *tracker) evictOne() {
	for slot, keys := range tr.readers {
		for key := range keys {
			tr.invalidateKey(slot, key, keys[key][0].base)
			return
		}
	}
}

// invalidateKey notifies and removes the clients that read a key on the connections that base identifies.
func (tr *tracker) invalidateKey(slot int, key string, base poolKey) {
	var notify []int64
	rest := slices.DeleteFunc(tr.readers[slot][key], func(r reader) bool {
		if r.base == base {
			notify = append(notify, r.id)
		}
		return r.base == base
	})
	tr.entries -= len(notify)
	tr.bytes -= len(notify) * (trackedKeyCost + len(key))
	if len(rest) > 0 {
		tr.readers[slot][key] = rest
	} else if delete(tr.readers[slot], key); len(tr.readers[slot]) == 0 {
		delete(tr.readers, slot)
	}
	for _, id := range notify { // last, because a push may close the client and reset the tracker
		if s := tr.l.sessions[id]; s != nil && s.tracking != nil {
			s.push(invalidation([]string{key}))
		}
	}
}

// removeSlots removes the keys of some slots, and returns them by reader.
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
			for i, r := range readers {
				if s := tr.l.sessions[r.id]; s != nil && s.tracking != nil && (i == 0 || readers[i-1].id != r.id) {
					kept[s] = append(kept[s], key)
				}
			}
		}
	}
	return kept
}

// adopt invalidates the slots that the new table pauses or assigns to another master. It also invalidates those from which new
// co-location rules take a tracked key.
func (tr *tracker) adopt(t *routing.Table) {
	if len(tr.readers) == 0 {
		return
	}
	moved := func(slot int) bool {
		was, is := tr.l.table.Slots[slot], t.Slots[slot]
		return was == nil || is == nil || tr.l.table.Targets[was.Master].Key() != t.Targets[is.Master].Key() ||
			tr.l.table.Placement != t.Placement && tr.losesKey(slot, t.Placement)
	}
	for s, keys := range tr.removeSlots(moved) {
		s.push(invalidation(keys))
	}
}

// losesKey reports whether a placement puts one of a slot's tracked keys in another slot.
func (tr *tracker) losesKey(slot int, p *topology.Placement) bool {
	for key := range tr.readers[slot] {
		for db := range tr.databases {
			if name := []byte(key); p.Slot(db, name) != tr.l.table.Placement.Slot(db, name) {
				return true
			}
		}
	}
	return false
}

// invalidateGroup flushes the caches of all clients that have read from a group, or from any group for 0.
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

// invalidation returns the push message for keys, or for all keys if nil.
func invalidation(keys []string) []byte {
	message := resp.AppendBulkString(resp.AppendPush(nil, 2), "invalidate")
	if keys == nil || len(keys) > maxInvalidatedKeys {
		return resp.AppendNull(message)
	}
	return resp.AppendCommandStrings(message, keys...)
}

// invalidateGroup drops everything cached from a group, or from all groups for 0.
func (l *loop) invalidateGroup(group int) {
	if l.hot != nil {
		l.hot.InvalidateAll()
	}
	l.tracker.invalidateGroup(group)
}

// onInvalidation passes a server's invalidation to the features that depend on it.
func (b *backend) onInvalidation(message []byte) {
	r, _, err := resp.ParseReply(message)
	if err != nil || len(r.Array) != 2 || r.Array[0].Text() != "invalidate" {
		return
	}
	if r.Array[1].IsNil() {
		b.trackingLost()
		return
	}
	if b.key == broadcastKey {
		b.l.tracker.broadcast.invalidate(r.Array[1].Strings())
		return
	}
	for _, key := range r.Array[1].Array {
		if b.l.blocker.invalidateKey(waitKey{b.key.db(), string(key.Str)}); b.takes {
			continue
		}
		b.l.tracker.invalidateKey(b.l.table.Placement.Slot(b.key.db(), key.Str), string(key.Str), b.key.base())
		if b.l.hot != nil {
			b.l.hot.InvalidateName(b.key.db(), key.Str)
		}
	}
}

// trackingLost handles the loss of all tracking state on a connection.
func (b *backend) trackingLost() {
	if b.key == broadcastKey {
		b.l.tracker.broadcast.invalidateAll()
		return
	}
	if b.dedicated || b.durable != nil { // invalidations from these connections are never used
		return
	}
	if !b.takes {
		b.l.invalidateGroup(b.srv.Group)
	}
	b.l.blocker.invalidateDB(b.srv, b.key.db())
}

// pingTracked detects hung servers, which send neither invalidations nor errors.
func (l *loop) pingTracked() {
	if len(l.blocker.queues)+len(l.tracker.readers) == 0 || l.ticks%pingTicks > 0 {
		return
	}
	for _, s := range l.servers {
		for _, b := range slices.Concat(s.conns, s.takes) {
			if b != nil && b.key.tracked() && b.state == backendReady {
				b.sendInternal(pingFrame)
			}
		}
	}
}

package router

import (
	"bytes"
	"strconv"

	"codis/migrate/fence"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const (
	eventPrefix  = "__key"
	subkeyPrefix = "__subkey"
	expired      = "expired"
)

// isAuthoritative reports whether to forward a server's message. At any time, only one server's messages are forwarded for a given
// group or key.
func (ps *pubsub) isAuthoritative(b *backend, channel, text []byte) bool {
	kind, name, isEvent := bytes.Cut(channel, []byte("__:"))
	isEvent = isEvent && (bytes.HasPrefix(kind, []byte(eventPrefix)) || bytes.HasPrefix(kind, []byte(subkeyPrefix)))
	what, key := splitEvent(kind, name, text)
	isExpiry := isEvent && string(what) == expired
	if isEvent && (fence.IsReserved(key) || !ps.ownsEvent(b.srv.Group, eventDatabase(kind), key, isExpiry)) {
		return false
	}
	h := ps.handovers[b.srv.Group]
	switch {
	case h == nil:
		return true
	case b.srv == h.from:
		return !h.seen.from || isExpiry // replicas report an expiry as a deletion
	default:
		return h.seen.to
	}
}

// splitEvent returns the event and the key of a notification on the channel kind__:name.
func splitEvent(kind, name, text []byte) (what, key []byte) {
	switch kind, _, _ = bytes.Cut(kind, []byte("@")); string(kind) {
	case "__keyevent":
		return name, text
	case "__subkeyspace": // the text is event|fields
		what, _, _ = bytes.Cut(text, []byte("|"))
		return what, name
	case "__subkeyevent": // the text is length:key|fields
		length, rest, _ := bytes.Cut(text, []byte(":"))
		n, _ := strconv.Atoi(string(length))
		return name, rest[:max(0, min(n, len(rest)))]
	case "__subkeyspaceitem": // the name is key\nfield
		key, _, _ = bytes.Cut(name, []byte("\n"))
		return text, key
	case "__subkeyspaceevent": // the name is event|key
		what, key, _ = bytes.Cut(name, []byte("|"))
		return what, key
	}
	return text, name
}

// eventDatabase returns the number in "__keyspace@3".
func eventDatabase(kind []byte) int {
	db, _ := strconv.Atoi(string(kind[bytes.IndexByte(kind, '@')+1:]))
	return min(max(db, 0), maxDatabases-1)
}

// ownsEvent reports whether to forward a group's keyspace event for a key. Events caused by a migration's copies and deletions are
// dropped (COMMANDS E2).
func (ps *pubsub) ownsEvent(group, db int, key []byte, isExpiry bool) bool {
	slot := ps.l.table.Placement.Slot(db, key)
	// other is the route that may hold another copy of the key.
	owns, other := false, ps.l.table.Slots[slot]
	if h := ps.l.pauses.holds[slot]; h == nil {
		owns = other != nil && other.Group == group
	} else if owns, other = group == h.From.Group, h.To; !owns {
		owns, other = h.arrived && group == h.To.Group, h.From
	}
	if !isExpiry {
		return owns
	}
	if announcer, ok := ps.expiring[waitKey{db: db, name: string(key)}]; ok {
		return announcer == group
	}
	if other != nil && other.Group != group {
		announcer := other.Group
		if owns {
			announcer = group
		}
		ps.expireAt(other, waitKey{db: db, name: string(key)}, announcer)
	}
	return owns
}

// expireAt forces a group to expire its copy of a migrating key, which it might otherwise do long after the cutover. Until that
// group's event arrives, the key's expiry is forwarded only from the group given as announcer (COMMANDS E4).
func (ps *pubsub) expireAt(r *routing.Route, key waitKey, announcer int) {
	srv := ps.l.servers[r.Master]
	b, err := srv.ready(poolKey(key.db))
	if err != nil {
		return
	}
	if ps.expiring == nil {
		ps.expiring = map[waitKey]int{}
	}
	ps.expiring[key] = announcer
	forget := func([]byte) { delete(ps.expiring, key) }
	b.request(resp.AppendCommandStrings(nil, "PTTL", key.name), func([]byte) {
		if listener := srv.currentListener(); listener != nil {
			listener.sendConfirmed(nil, forget)
		} else {
			forget(nil)
		}
	})
}

// cutOver starts forwarding the events of a migration's target, which now has all keys (COMMANDS E3).
func (ps *pubsub) cutOver(group int, mark string) {
	for _, h := range ps.l.pauses.holds {
		if h.To.Group == group && fence.OwnerMark(h.Since) == mark {
			h.arrived = true
		}
	}
}

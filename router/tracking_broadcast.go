package router

import (
	"fmt"
	"slices"
	"strings"

	"codis/migrate/fence"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// maxPrefixes limits the prefixes of one client. A loop whose clients have more in total tracks all keys instead.
const maxPrefixes = 1000

const maxPrefixBytes = 256

// broadcaster serves CLIENT TRACKING BCAST. It has one connection to each master, which tracks the prefixes of all the
// loop's clients. Whenever a change could have been missed, it invalidates their whole caches (COMMANDS I5).
type broadcaster struct {
	l       *loop
	clients map[*session]struct{}
	// prefixes are registered on each connection. None starts with another, as Redis requires.
	prefixes []string
	lapses   uint64
}

// addPrefixes returns a client's prefixes after CLIENT TRACKING ON BCAST, or the error that Redis would return.
func addPrefixes(had, more []string) (all []string, refusal string) {
	if len(had)+len(more) > maxPrefixes {
		return nil, fmt.Sprintf("-ERR a client may track at most %d prefixes\r\n", maxPrefixes)
	}
	for i, prefix := range more {
		for j, other := range slices.Concat(had, more[i+1:]) {
			if strings.HasPrefix(prefix, other) || strings.HasPrefix(other, prefix) {
				which := "another provided"
				if j < len(had) {
					which = "an existing"
				}
				return nil, string(resp.AppendError(nil, fmt.Sprintf("ERR Prefix '%s' overlaps with %s prefix '%s'. Prefixes for a single client must not overlap.", prefix, which, other)))
			}
		}
	}
	if more == nil {
		more = []string{""}
	}
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(had, more)))), ""
}

func hasAnyPrefix(key string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// join registers a client's prefixes, and calls done when all reachable masters track them.
func (bc *broadcaster) join(s *session, done func()) {
	if len(bc.clients) == 0 {
		bc.clients, bc.lapses = map[*session]struct{}{}, bc.l.lapses
	}
	wanted := s.tracking.prefixes
	if len(bc.prefixes)+len(wanted) > maxPrefixes || wanted[0] == "" {
		wanted = []string{""}
	}
	added := slices.DeleteFunc(slices.Clone(wanted), func(prefix string) bool { return hasAnyPrefix(prefix, bc.prefixes) })
	had := len(bc.prefixes)
	if bc.prefixes = slices.DeleteFunc(bc.prefixes, func(prefix string) bool { return hasAnyPrefix(prefix, added) }); len(bc.prefixes) < had {
		bc.disconnect() // Redis cannot remove a prefix
	}
	bc.prefixes = append(bc.prefixes, added...)
	waiting := 1
	confirm := func([]byte) {
		if waiting--; waiting == 0 {
			done()
		}
	}
	for _, srv := range bc.l.servers {
		if b := srv.broadcastConn(); b != nil && len(added) > 0 {
			bc.track(b, added, func() {})
		}
	}
	for _, b := range bc.connect() {
		waiting++
		b.request([]byte(pingFrame), confirm)
	}
	bc.clients[s] = struct{}{}
	confirm(nil)
}

func (bc *broadcaster) leave(s *session) { delete(bc.clients, s) }

// connect returns the connections to the masters, and opens those that are missing.
func (bc *broadcaster) connect() (conns []*backend) {
	for _, index := range bc.l.table.Masters {
		srv := bc.l.servers[index]
		fresh, missed := srv.broadcastConn() == nil, len(bc.clients) > 0
		b, err := srv.ready(broadcastKey)
		if err != nil {
			continue
		}
		if conns = append(conns, b); fresh {
			bc.track(b, bc.prefixes, func() {
				if missed {
					bc.invalidateAll()
				}
			})
		}
	}
	return conns
}

func (bc *broadcaster) track(b *backend, prefixes []string, done func()) {
	args := []string{"CLIENT", "TRACKING", "ON", "BCAST"}
	for _, prefix := range prefixes {
		args = append(args, "PREFIX", prefix)
	}
	b.request(resp.AppendCommandStrings(nil, args...), func(reply []byte) {
		b.untracked = b.untracked || resp.IsError(reply)
		done()
	})
}

func (s *server) broadcastConn() *backend {
	if len(s.conns) <= broadcastKey {
		return nil
	}
	return s.conns[broadcastKey]
}

func (bc *broadcaster) disconnect() {
	for _, srv := range bc.l.servers {
		if b := srv.broadcastConn(); b != nil {
			b.abort(errBackendClosed)
		}
	}
}

// check runs on each tick and for each new table.
func (bc *broadcaster) check() {
	l := bc.l
	if len(bc.clients) == 0 {
		if bc.prefixes != nil {
			bc.prefixes = nil
			bc.disconnect()
		}
		return
	}
	if bc.lapses != l.lapses { // the masters may have changed unnoticed
		bc.lapses = l.lapses
		bc.invalidateAll()
	}
	for _, srv := range l.servers {
		if b := srv.broadcastConn(); b != nil && (srv.role != routing.RoleMaster || b.untracked) {
			b.abort(errBackendClosed)
		}
	}
	for _, b := range bc.connect() {
		if l.ticks%pingTicks == 0 {
			b.sendInternal(pingFrame) // detects a hung server
		}
	}
}

func (bc *broadcaster) invalidate(keys []string) {
	keys = slices.DeleteFunc(keys, func(key string) bool { return strings.HasPrefix(key, fence.Prefix) })
	var own []string
	for s := range bc.clients {
		own = own[:0]
		for _, key := range keys {
			if hasAnyPrefix(key, s.tracking.prefixes) {
				own = append(own, key)
			}
		}
		for some := range slices.Chunk(own, maxInvalidatedKeys) {
			bc.send(s, invalidation(some))
		}
	}
}

func (bc *broadcaster) invalidateAll() {
	for s := range bc.clients {
		bc.send(s, invalidation(nil))
	}
}

// send queues an invalidation behind any read in flight, since that read may return the old value on another connection (COMMANDS
// I2).
func (bc *broadcaster) send(s *session, message []byte) {
	switch {
	case s.tracking == nil: // closed by the previous message
	case s.blocked != nil:
		s.push(message)
	default:
		s.inTurn(message)
	}
}

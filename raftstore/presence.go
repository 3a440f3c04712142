package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/period"
	"codis/router/resp"
)

// presenceService publishes this node's Presence and watches that of its peers.
type presenceService struct {
	*core
	peers *peerClient

	source  atomic.Pointer[func() Presence]
	changed broadcast
}

// Presence is the information that peers need to redirect clients to a node.
type Presence struct {
	// Serves reports whether the node is serving clients.
	Serves bool `json:"serves"`
	// ClusterAddr and SentinelAddr are the addresses of the node's cluster-mode and Sentinel ports, or empty.
	ClusterAddr  string `json:"cluster_addr,omitempty"`
	SentinelAddr string `json:"sentinel_addr,omitempty"`
	// Hosts lists the client hosts that Sentinel ports must keep assigned to the node, separated by spaces.
	Hosts string `json:"hosts,omitempty"`
}

// presenceInterval is the timeout of a long poll.
const presenceInterval = time.Second

func (ps *presenceService) set(source func() Presence) {
	ps.source.Store(&source)
	ps.changed.all()
}

func (ps *presenceService) current() Presence {
	if source := ps.source.Load(); source != nil {
		return (*source)()
	}
	return Presence{}
}

// next returns this node's encoded presence as soon as it differs from known, or after presenceInterval.
func (ps *presenceService) next(ctx context.Context, known string) []byte {
	end := time.After(presenceInterval)
	for last := false; ; {
		changed := ps.changed.next()
		text, _ := json.Marshal(ps.current()) // cannot fail
		if last || string(text) != known {
			return text
		}
		select {
		case <-changed:
		case <-end:
			last = true
		case <-ctx.Done():
			last = true
		}
	}
}

func (ps *presenceService) servePresence(ctx context.Context, _ redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 1 {
		return nil, errArguments
	}
	return ps.next(ctx, string(args[0])), nil
}

func (ps *presenceService) watch(ctx context.Context, notify func(map[string]Presence)) {
	w := presences{at: map[string]Presence{}, unpolled: map[string]bool{}, notify: func(at map[string]Presence) {
		if ctx.Err() == nil { // the members have not left just because the watch ends
			notify(at)
		}
	}}
	changed, stop := ps.table.subscribe()
	defer stop()
	var watching sync.WaitGroup
	defer watching.Wait()
	ends := map[string]context.CancelFunc{}
	for {
		members := ps.state().Nodes
		w.mu.Lock()
		for id := range members {
			if ends[id] == nil {
				if w.unpolled != nil {
					w.unpolled[id] = true
				}
				ctx, end := context.WithCancel(ctx)
				ends[id] = end
				watching.Go(func() { ps.watchNode(ctx, id, &w) })
			}
		}
		w.mu.Unlock()
		maps.DeleteFunc(ends, func(id string, end context.CancelFunc) bool {
			_, member := members[id]
			if !member {
				end()
			}
			return !member
		})
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// presences holds the presence of each reachable member.
type presences struct {
	notify func(map[string]Presence)
	mu     sync.Mutex // guards the fields below and serializes calls to notify
	at     map[string]Presence
	// unpolled holds the members that the first notification waits for, and is nil afterwards. A partial list would direct clients
	// away from healthy nodes.
	unpolled map[string]bool
}

func (w *presences) set(id string, p Presence, there bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if was, known := w.at[id]; known == there && was == p && w.unpolled == nil {
		return
	}
	if w.at[id] = p; !there {
		delete(w.at, id)
	}
	if delete(w.unpolled, id); len(w.unpolled) == 0 {
		w.unpolled = nil
		w.notify(maps.Clone(w.at))
	}
}

// watchNode long-polls one node. A broken connection is redialed once before the node counts as down.
func (ps *presenceService) watchNode(ctx context.Context, id string, w *presences) {
	defer w.set(id, Presence{}, false)
	var conn net.Conn
	var known string
	for fresh := true; ctx.Err() == nil; {
		reply, p, err := ps.poll(ctx, id, &conn, known)
		if err == nil {
			w.set(id, p, true)
			known, fresh = reply, false
			continue
		}
		if conn != nil {
			conn.Close()
			conn = nil
		}
		known = ""
		if !fresh && !errors.Is(err, errTimeout) {
			fresh = true
			continue
		}
		w.set(id, Presence{}, false)
		_ = period.Sleep(ctx, ps.cfg.RetryMin)
	}
	if conn != nil {
		conn.Close()
	}
}

// poll sends one long poll, dialing conn if needed.
func (ps *presenceService) poll(ctx context.Context, id string, conn *net.Conn, known string) (reply string, p Presence, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 2*presenceInterval, errTimeout)
	defer cancel()
	if *conn == nil {
		if *conn, err = ps.peers.dial(ctx, id, peer.KindRPC); err != nil {
			*conn = nil
			return "", p, err
		}
	}
	text, err := peer.Call(ctx, *conn, "PRESENCE", known)
	var refused *resp.ServerError
	if errors.As(err, &refused) { // an older version without PRESENCE; assume that it serves
		_ = period.Sleep(ctx, presenceInterval)
		return "", Presence{Serves: true}, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &p)
	}
	return string(text), p, err
}

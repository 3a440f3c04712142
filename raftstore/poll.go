package raftstore

import (
	"context"
	"iter"
	"net"
	"sync"
	"time"

	"codis/raftstore/peer"
)

// pollIdleTimeout is how long a connection of PollNodes stays open without a query.
const pollIdleTimeout = 2 * time.Second

// PollNodes is AskLeaseholders for frequent queries. It reuses connections, and retries on a new one if the node has closed the old
// one, so a query may be delivered twice.
func (s *Store) PollNodes(ctx context.Context, query ...string) iter.Seq[[]byte] {
	return s.queryNodes(ctx, s.peers.poll, s.Lapsed(), query)
}

// poll is like call, but reuses connections.
func (pc *peerClient) poll(ctx context.Context, id string, args ...string) (reply []byte, err error) {
	for conn := pc.idle.take(id); ; conn = nil {
		reused := conn != nil
		if !reused {
			if conn, err = pc.dial(ctx, id, peer.KindRPC); err != nil {
				return nil, err
			}
		}
		reply, err = peer.Call(ctx, conn, args...)
		if err == nil && ctx.Err() == nil { // a canceled context leaves a deadline on the connection
			pc.idle.put(id, conn)
			return reply, nil
		}
		conn.Close()
		if !reused || ctx.Err() != nil {
			return reply, err
		}
	}
}

// idleConns holds open connections by node ID, one for each concurrent caller.
type idleConns struct {
	mu sync.Mutex
	// byNode maps each connection to the timer that closes it.
	byNode map[string]map[net.Conn]*time.Timer
}

// take removes and returns a connection to a node, or nil.
func (p *idleConns) take(id string) net.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	for conn, timer := range p.byNode[id] {
		if delete(p.byNode[id], conn); timer.Stop() {
			return conn
		}
	}
	return nil
}

func (p *idleConns) put(id string, conn net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byNode == nil {
		p.byNode = map[string]map[net.Conn]*time.Timer{}
	}
	if p.byNode[id] == nil {
		p.byNode[id] = map[net.Conn]*time.Timer{}
	}
	p.byNode[id][conn] = time.AfterFunc(pollIdleTimeout, func() { conn.Close() })
}

package raftstore

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
)

// errDiskRefuses is why this node does not stand for election.
var errDiskRefuses = errors.New("its disk is not writable")

// errDiskStalled is why a node whose disk hangs neither sends nor accepts
// heartbeats.
var errDiskStalled = errors.New("a disk write is stalled")

// streamLayer gives Raft the connections of the peer port. Raft uses a server's ID
// as its address. So Raft's configuration stays right when a node moves, and two
// servers never have the same address.
type streamLayer struct {
	net.Listener
	peers *peerClient
}

// nodeAddr is a node's ID as an address.
type nodeAddr string

func (a nodeAddr) Network() string { return "codis" }
func (a nodeAddr) String() string  { return string(a) }

// Addr implements net.Listener.
func (l *streamLayer) Addr() net.Addr { return nodeAddr(l.peers.self.ID) }

// Dial implements raft.StreamLayer.
func (l *streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(l.peers.ctx, timeout)
	defer cancel()
	return l.peers.dial(ctx, string(address), peer.KindRaft)
}

// transport is Raft's network transport. It stops sending while a write of the log
// hangs. A leader whose disk hangs is stuck in that write and can't step down, but
// other goroutines send its heartbeats. Those would keep the followers from electing
// a leader that works.
type transport struct {
	*raft.NetworkTransport
	stalled func() bool
	// unfit says that this node must not stand for election; see logStore.unfit.
	unfit func() bool
	// contacts records how other nodes answer.
	contacts *contacts
	commits  spreader
	raft     atomic.Pointer[raft.Raft] // nil while it starts
	// committed wakes up who waits for entries to be committed.
	committed broadcast
}

// SetHeartbeatHandler implements raft.Transport. Raft handles each heartbeat on the
// goroutine of its connection, even while its main loop hangs in a write. Those
// goroutines would hang as well, and the leader would open one more connection each
// time.
func (t *transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if t.stalled() {
			rpc.Respond(nil, errDiskStalled)
			return
		}
		handle(rpc)
	})
}

// keptConnections is how many connections to a node Raft keeps for its next messages.
const keptConnections = 2

// again sends a message once more when its connection has ended. Raft does not notice that the process at the other end of a
// kept connection is gone, and a node that was just restarted would miss a vote. All of these messages may come twice.
func again(send func() error) error {
	err := send()
	for range keptConnections {
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			break
		}
		err = send()
	}
	return err
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return again(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.unfit() {
		return errDiskRefuses
	}
	err := again(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
	t.contacts.note(id, err, nil)
	return err
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.unfit() {
		return errDiskRefuses
	}
	err := again(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
	t.contacts.note(id, err, nil)
	return err
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.stalled() {
		return errDiskStalled
	}
	if len(args.Entries) > 0 {
		t.together(id, args)
	}
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	var stored *bool
	if len(args.Entries) > 0 {
		stored = &resp.Success
	}
	t.contacts.note(id, err, stored)
	if err == nil && stored != nil && *stored {
		t.commits.stored(id, args)
	}
	return err
}

// Laggard is a voter that delays whatever needs a majority, as this node saw it at
// their last contact.
type Laggard struct {
	ID string
	// Silent says that the voter does not answer. Otherwise it answers, but does not
	// store entries.
	Silent bool
	// Why is empty when it is not known.
	Why string
	// Reason classifies Why for a silent voter.
	Reason LaggardReason
}

// LaggardReason is a cause of an unreachable voter that needs a specific remedy.
type LaggardReason uint8

const (
	// ReasonUnknown covers all other failures, such as a refused connection.
	ReasonUnknown LaggardReason = iota
	// ReasonSecret means that the peer does not have the cluster's secret.
	ReasonSecret
	// ReasonOtherCluster means that the peer belongs to another cluster.
	ReasonOtherCluster
	// ReasonDiskStalled means that the peer rejects messages while a disk write hangs.
	ReasonDiskStalled
)

func reasonOf(err error) LaggardReason {
	switch {
	case errors.Is(err, peer.ErrSecret):
		return ReasonSecret
	case errors.Is(err, peer.ErrOtherCluster):
		return ReasonOtherCluster
	case err.Error() == errDiskStalled.Error(): // Raft's protocol transmits a peer's error as text
		return ReasonDiskStalled
	}
	return ReasonUnknown
}

// contactFor is how long the last contact with a node counts. A leader contacts each
// node at least every ten heartbeats, a candidate at each election.
const contactFor = 15 * time.Second

// lastContact is how this node's last contact with another node went.
type lastContact struct {
	at      time.Time // of the last message
	silent  error     // why it got no answer; nil when it got one
	refuses bool      // the last entries that were sent were not stored
	disk    string    // why the other node's disk refuses its log, as that node says; empty when it does not
}

// contacts are the last contacts with the other nodes, by ID.
type contacts struct {
	mu  sync.Mutex
	met map[string]lastContact // guarded by mu
}

// note records how a message went. err is nil if it was answered. stored says
// whether the entries in it were stored; it is nil if there were none.
func (c *contacts) note(id raft.ServerID, err error, stored *bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.met[string(id)]
	m.at, m.silent = time.Now(), err
	if stored != nil && err == nil {
		m.refuses = !*stored
	}
	c.met[string(id)] = m
}

// noteDisk records what a node says about its disk when it renews its lease.
func (c *contacts) noteDisk(r lease.Renewal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.met[r.ID]
	m.disk = r.Disk
	c.met[r.ID] = m
}

// laggards returns those of the voters that hold entries up, in the order of the voters.
func (c *contacts) laggards(voters []string) []Laggard {
	c.mu.Lock()
	defer c.mu.Unlock()
	var found []Laggard
	for _, id := range voters {
		m := c.met[id]
		switch {
		case time.Since(m.at) > contactFor:
		case m.silent != nil:
			found = append(found, Laggard{ID: id, Silent: true, Why: m.silent.Error(), Reason: reasonOf(m.silent)})
		case m.refuses || m.disk != "":
			found = append(found, Laggard{ID: id, Why: m.disk})
		}
	}
	return found
}

package raftstore

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
)

// errDiskRefuses fails this node's vote requests while its disk is not writable.
var errDiskRefuses = errors.New("its disk is not writable")

// errDiskStalled fails incoming and outgoing heartbeats while a disk write hangs.
var errDiskStalled = errors.New("a disk write is stalled")

// streamLayer connects Raft to the peer port. Raft addresses servers by node ID, so its configuration stays valid when a node's
// address changes, and addresses never collide.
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

// transport wraps Raft's network transport to stop sending while a log write hangs. A leader stuck in a write cannot step down, and
// its heartbeats, sent by other goroutines, would prevent an election.
type transport struct {
	*raft.NetworkTransport
	stalled func() bool
	// unfit reports whether this node must not stand for election; see logStore.unfit.
	unfit    func() bool
	terms    *termStore
	campaign *campaign
	// remoteLearner reports whether a node is a learner at another site.
	remoteLearner func(id string) bool
	// contacts records the outcome of messages to other nodes.
	contacts *contacts
	commits  spreader
	raft     atomic.Pointer[raft.Raft] // nil during startup
	// committed wakes goroutines that wait for entries to commit.
	committed broadcast
	// requests carries incoming requests to Raft; see receive.
	requests chan raft.RPC
	// closing is closed when the store shuts down.
	closing <-chan struct{}
}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.requests }

// receive passes incoming requests to Raft until the store shuts down.
func (t *transport) receive() {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			switch request := rpc.Command.(type) {
			case *raft.RequestPreVoteRequest:
				// An election is in progress. Raft would grant the pre-vote, and the rival would split the votes or depose the winner.
				if t.terms.logs.termPending.Load() != 0 || t.campaign.awaitsVotes() {
					rpc.Respond(&raft.RequestPreVoteResponse{Term: request.Term}, nil)
					continue
				}
				t.vouchFor(&request.RPCHeader)
			case *raft.RequestVoteRequest:
				t.vouchFor(&request.RPCHeader)
			}
			t.enqueue(rpc)
		case <-t.closing:
			return
		}
	}
}

// enqueue passes a request to Raft's main loop.
func (t *transport) enqueue(rpc raft.RPC) {
	select {
	case t.requests <- rpc:
	case <-t.closing:
	}
}

// vouchFor gives a candidate the ID of a known voter. hashicorp/raft uses the ID only to refuse candidates that are not voters in this
// node's configuration, which may be outdated. A quorum that includes such a node could then never elect a leader. The Raft
// dissertation (section 4.1) has no such rule. The vote is recorded by address, and the candidate's log is still checked.
func (t *transport) vouchFor(candidate *raft.RPCHeader) {
	servers := t.raft.Load().GetConfiguration().Configuration().Servers
	if at := slices.IndexFunc(servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter }); at >= 0 {
		candidate.ID = []byte(servers[at].ID)
	}
}

// SetHeartbeatHandler implements raft.Transport. It rejects heartbeats while a write hangs. Otherwise their handlers would block
// too, and the leader would open a new connection for each.
//
// handle runs concurrently with Raft's main loop, and would overwrite a term that the loop is storing. It therefore gets only the
// heartbeats of the current term, and the loop gets the others.
func (t *transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if t.stalled() {
			rpc.Respond(nil, errDiskStalled)
			return
		}
		r, term := t.raft.Load(), rpc.Command.(*raft.AppendEntriesRequest).Term
		handled := r != nil && r.CurrentTerm() == term && t.terms.duringTerm(term, func() { handle(rpc) })
		if !handled {
			t.enqueue(rpc)
		}
	})
}

// keptConnections is the size of Raft's connection pool per node: for entries, for heartbeats and for confirmTerm.
const keptConnections = 3

// retryStale retries an idempotent RPC that failed on a closed pooled connection. Raft does not detect stale connections, so a
// restarted node would miss a vote request, and the end of a secret's rotation would fail a heartbeat.
func retryStale(send func() error) error {
	err := send()
	for range keptConnections {
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, net.ErrClosed) {
			break
		}
		err = send()
	}
	return err
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return retryStale(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.unfit() {
		return errDiskRefuses
	}
	err := retryStale(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
	if err == nil && resp.Granted {
		t.campaign.preVoteGranted(id, args.Term)
	}
	t.contacts.note(id, err, nil)
	return err
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.unfit() {
		return errDiskRefuses
	}
	err := t.campaign.requestVote(id, args, func() error {
		return retryStale(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
	})
	t.contacts.note(id, err, nil)
	return err
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.stalled() {
		return errDiskStalled
	}
	if len(args.Entries) > 0 {
		t.awaitCommit(id, args)
	}
	send := func() error { return t.NetworkTransport.AppendEntries(id, target, args, resp) }
	began := time.Now()
	err := retryStale(send)
	for heartbeat := args.PrevLogEntry == 0 && len(args.Entries) == 0; err != nil && !heartbeat && t.awaitLink(id, args.Term); {
		err = retryStale(send)
	}
	if err == nil && !resp.Success && resp.Term == args.Term && len(args.Entries) > 0 && resp.LastLog >= args.Entries[0].Index {
		err = t.appendAfterFirst(id, target, *args, resp)
	}
	var stored *bool
	if len(args.Entries) > 0 {
		stored = &resp.Success
	}
	t.contacts.note(id, err, stored)
	if err == nil && stored != nil && *stored {
		t.commits.stored(id, args)
		t.contacts.noteStored(id, args.Entries[len(args.Entries)-1], time.Since(began))
	}
	return err
}

// appendAfterFirst repeats a rejected request with its first entry as the previous one. By the log matching property, success means
// the same. A node whose log starts right after its snapshot cannot look up the snapshot's entry, so it rejects a repetition of
// entries that it has already stored. Raft would then send it that snapshot again and again.
func (t *transport) appendAfterFirst(id raft.ServerID, target raft.ServerAddress, args raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	args.PrevLogEntry, args.PrevLogTerm, args.Entries = args.Entries[0].Index, args.Entries[0].Term, args.Entries[1:]
	*resp = raft.AppendEntriesResponse{}
	return retryStale(func() error { return t.NetworkTransport.AppendEntries(id, target, &args, resp) })
}

// linkPoll is how often awaitLink checks for a heartbeat.
const linkPoll = 100 * time.Millisecond

// awaitLink waits until a learner at another site has accepted a heartbeat, and reports whether it has. Raft would otherwise back off
// for up to ten seconds. After each outage of the link, that site would hold leases but miss every barrier for that long.
func (t *transport) awaitLink(id raft.ServerID, term uint64) bool {
	for failed := time.Now(); ; time.Sleep(linkPoll) {
		if r := t.raft.Load(); r == nil || r.State() != raft.Leader || r.CurrentTerm() != term || !t.remoteLearner(string(id)) {
			return false
		}
		if t.contacts.repliedSince(string(id), failed) {
			return true
		}
	}
}

// Laggard is a voter that, at the last contact, was not contributing to the quorum.
type Laggard struct {
	ID string
	// Silent is true if the voter is unreachable, and false if it responds but does not store entries.
	Silent bool
	// Why describes the cause, if known.
	Why string
	// Reason classifies Why for an unreachable voter.
	Reason LaggardReason
}

// LaggardReason classifies why a voter is unreachable, so that operators can be told how to fix it.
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
	case errors.Is(err, peer.ErrSecret), errors.Is(err, peer.ErrRefused):
		return ReasonSecret
	case errors.Is(err, peer.ErrOtherCluster):
		return ReasonOtherCluster
	case err.Error() == errDiskStalled.Error(): // Raft's protocol transmits a peer's error as text
		return ReasonDiskStalled
	}
	return ReasonUnknown
}

// contactFor is how long a lastContact stays valid. A leader contacts each node at least every ten heartbeats, and a candidate at
// each election.
const contactFor = 15 * time.Second

// lastContact is the outcome of the last message to another node.
type lastContact struct {
	// appended is when the last entry that the node has stored was appended, in Unix milliseconds, or 0.
	appended int64
	storing  time.Duration // how long the node took to store its last entries, including the round trip
	at       time.Time     // when the message completed
	err      error         // nil if the node replied
	refuses  bool          // the node did not store the last entries
	disk     string        // the disk error that the node has reported, if any
}

// contacts tracks the last contact with each node.
type contacts struct {
	mu  sync.Mutex
	met map[string]lastContact // guarded by mu
}

func (c *contacts) noteStored(id raft.ServerID, entry *raft.Log, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.met[string(id)]; !entry.AppendedAt.IsZero() {
		m.appended, m.storing = entry.AppendedAt.UnixMilli(), took
		c.met[string(id)] = m
	}
}

func (c *contacts) last(id string) lastContact {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.met[id]
}

func (c *contacts) repliedSince(id string, since time.Time) bool {
	m := c.last(id)
	return m.err == nil && m.at.After(since)
}

func (c *contacts) appended(id string) int64 { return c.last(id).appended }

// note records the outcome of a message. stored reports whether its entries were stored, and is nil if it had none.
func (c *contacts) note(id raft.ServerID, err error, stored *bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.met[string(id)]
	m.at, m.err = time.Now(), err
	if stored != nil && err == nil {
		m.refuses = !*stored
	}
	c.met[string(id)] = m
}

// noteDisk records the disk error in a node's renewal.
func (c *contacts) noteDisk(r lease.Renewal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.met[r.ID]
	m.disk = r.Disk
	c.met[r.ID] = m
}

// laggards returns the voters that are unreachable or not storing entries, in the given order.
func (c *contacts) laggards(voters []string) []Laggard {
	c.mu.Lock()
	defer c.mu.Unlock()
	var found []Laggard
	for _, id := range voters {
		m := c.met[id]
		switch {
		case time.Since(m.at) > contactFor:
		case m.err != nil:
			found = append(found, Laggard{ID: id, Silent: true, Why: m.err.Error(), Reason: reasonOf(m.err)})
		case m.refuses || m.disk != "":
			found = append(found, Laggard{ID: id, Why: m.disk})
		}
	}
	return found
}

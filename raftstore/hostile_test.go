package raftstore

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestStrangersChangeNothing: whatever a stranger sends to the peer port, it gets
// a nonce at most, and term, leader and table stay. The last case is the one that
// matters most: an AppendEntries with a huge term, as Raft's own transport sends
// it, would depose the leader for good.
func TestStrangersChangeNothing(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	before, table := leader.Status(), tableOf(t, leader)
	for name, payload := range map[string][]byte{
		"nothing":             nil,
		"junk":                bytes.Repeat([]byte{0xff}, 1<<20),
		"random":              random(4096),
		"an HTTP request":     []byte("POST / HTTP/1.1\r\nHost: x\r\n\r\n"),
		"a redcon crash":      []byte("*1\r\n$9223372036854775807\r\nabc\r\n"),
		"a command":           []byte("*1\r\n$6\r\nSTATUS\r\n"),
		"a hello without MAC": append([]byte{1, 'R'}, make([]byte, 64)...),
		"a hello, wrong MAC":  append(append([]byte{1, 'R'}, make([]byte, 36)...), random(32)...),
		"a forged append":     forgedAppend(t),
	} {
		for _, n := range nodes {
			if got := throwAt(t, n.self.PeerAddr, payload); len(got) > 32 {
				t.Errorf("%s: the stranger got %d bytes", name, len(got))
			}
		}
	}
	mustPropose(t, nodes[1], setting(1))
	after := leader.Status()
	if after.Term != before.Term || after.LeaderID != before.LeaderID {
		t.Errorf("term %d, leader %s; before %d, %s", after.Term, after.LeaderID, before.Term, before.LeaderID)
	}
	if strings.Contains(tableOf(t, leader), table) {
		t.Error("the command after the attack was not applied")
	}
	resptest.WaitFor(t, "strangers to be counted", func() bool { return leader.peers.port.Strangers() >= 8 })
}

// throwAt sends bytes and returns everything that comes back.
func throwAt(t *testing.T, addr string, payload []byte) []byte {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	c.Write(payload) // the other side may have hung up already
	c.(*net.TCPConn).CloseWrite()
	got, _ := io.ReadAll(c) // a reset is an end too
	return got
}

// forgedAppend returns what Raft's own transport writes for such a message.
func forgedAppend(t *testing.T) []byte {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	trans, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Second, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer trans.Close()
	read := make(chan []byte, 1)
	go func() {
		defer close(read)
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		buf := make([]byte, 4096)
		n, _ := c.Read(buf)
		read <- buf[:n]
	}()
	forged := &raft.AppendEntriesRequest{Term: 1 << 60, RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n9"), Addr: []byte("n9")}}
	if err := trans.AppendEntries("n1", raft.ServerAddress(ln.Addr().String()), forged, &raft.AppendEntriesResponse{}); err == nil {
		t.Fatal("the listener has answered")
	}
	payload := <-read
	if len(payload) == 0 {
		t.Fatal("nothing was forged")
	}
	return payload
}

// TestCrowdOfStrangers: connections that say nothing don't keep the peers out.
func TestCrowdOfStrangers(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1").open()
	for range 2 * maxPending {
		c, err := net.Dial("tcp", n.self.PeerAddr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	joiner := newNode(t, "n2", n).open()
	resptest.WaitFor(t, "a peer to get through", func() bool { return settled(n, joiner) })
}

// TestUnknownEntryStops: a node that does not understand an entry of the log stops
// loudly, before that entry, and does not come back until it does.
func TestUnknownEntryStops(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1").open()
	resptest.WaitFor(t, "a cluster of one", func() bool { return settled(n) })
	mustPropose(t, n, group(1))
	want := tableOf(t, n)
	// What a newer leader might have written.
	n.raft.Apply([]byte(`{"format":1,"type":"slots-teleport","request_id":"r","body":{}}`), 0)
	select {
	case <-n.Failed():
	case <-time.After(patience):
		t.Fatal("the node goes on")
	}
	if !errors.Is(n.Err(), topology.ErrUnknownCommand) || !strings.Contains(n.Err().Error(), "slots-teleport") {
		t.Errorf("error %v", n.Err())
	}
	if got := tableOf(t, n); got != want {
		t.Error("the table has changed")
	}
	if _, err := n.Propose(t.Context(), topology.Command{Body: setting(1)}); !errors.Is(err, topology.ErrUnknownCommand) {
		t.Errorf("a stopped node takes commands: %v", err)
	}
	n.kill()
	n.open()
	select {
	case <-n.Failed():
	case <-time.After(patience):
		t.Fatal("the restarted node goes on")
	}
	if got := tableOf(t, n); got != want {
		t.Error("the table has changed after the restart")
	}
}

// TestHangingDisk: a leader that can't write any more is replaced by one that can.
func TestHangingDisk(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, hasty)
	leader := leaderOf(t, nodes)
	let := make(chan struct{})
	hang := func() error { <-let; return nil }
	leader.logs.before.Store(&hang)
	defer func() {
		select {
		case <-let:
		default:
			close(let)
		}
	}()
	rest := others(nodes, leader)
	mustPropose(t, rest[0], group(1)) // hangs at the old leader first
	if rest[0].leaderID() == leader.cfg.ID {
		t.Error("the leader with the hanging disk still leads")
	}
	close(let)
	resptest.WaitFor(t, "the old leader to follow", func() bool { return !leader.IsLeader() && leader.State().Groups[1].ID == 1 })
	sameTables(t, nodes...)
}

// TestHangingDiskAlone: everyone who asks for a change gets an answer in time, not only the
// first one, whose entry it is that hangs, and is told what to look at.
func TestHangingDiskAlone(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1")
	n.cfg.PeerTimeout, n.cfg.ProposeTimeout = time.Second, 2*time.Second
	n.open()
	resptest.WaitFor(t, "a cluster of one", func() bool { return settled(n) })
	let := make(chan struct{})
	hang := func() error { <-let; return nil }
	n.logs.before.Store(&hang)
	defer close(let)
	answers := make(chan error)
	for i := range 2 {
		go func() {
			_, err := n.Propose(t.Context(), topology.Command{Body: setting(i + 1)})
			answers <- err
		}()
	}
	for range 2 {
		select {
		case err := <-answers:
			if !errors.Is(err, ErrUnconfirmed) || !strings.Contains(err.Error(), "is stalled") {
				t.Errorf("a change: %v", err)
			}
		case <-time.After(patience):
			t.Fatal("no answer")
		}
	}
}

// TestFailingDisk: the same for a disk that is full.
func TestFailingDisk(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, hasty)
	leader := leaderOf(t, nodes)
	full := func() error { return errors.New("no space left on device") }
	leader.logs.before.Store(&full)
	rest := others(nodes, leader)
	mustPropose(t, rest[0], group(1))
	if rest[0].leaderID() == leader.cfg.ID {
		t.Error("the leader with the full disk still leads")
	}
	fine := func() error { return nil }
	leader.logs.before.Store(&fine)
	sameTables(t, nodes...)
}

// TestTermNotKept: a follower whose disk takes nothing is asked for a new term. Raft would
// end the process; it waits, silent, and goes on when there is room, with the term kept.
func TestTermNotKept(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	rest := others(nodes, leader)
	full := func() error { return errors.New("no space left on device") }
	rest[0].logs.before.Store(&full)
	term := rest[0].Status().Term
	if err := leader.TransferLeadership(t.Context(), rest[1].cfg.ID); err != nil {
		t.Fatal(err)
	}
	mustPropose(t, rest[1], group(1))
	resptest.WaitFor(t, "the term to be waited for", func() bool { return rest[0].logs.termless.Load() != 0 })
	resptest.WaitFor(t, "the node to fall silent", rest[0].logs.stalled)
	if now := rest[0].Status(); now.Term != term || now.DiskError == nil {
		t.Errorf("term %d goes on as %d, disk error %v", term, now.Term, now.DiskError)
	}
	fine := func() error { return nil }
	rest[0].logs.before.Store(&fine)
	sameTables(t, nodes...)
	if kept, err := rest[0].logs.GetUint64(termKey); err != nil || kept != rest[0].Status().Term || kept <= term || rest[0].logs.stalled() {
		t.Errorf("term %d is kept, it was %d, and is %d: %v", kept, term, rest[0].Status().Term, err)
	}
}

// TestCloseWithoutTerm: a node that waits for room for a term is stopped meanwhile, at
// once, and with nothing left over.
func TestCloseWithoutTerm(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	rest := others(nodes, leader)
	full := func() error { return errors.New("no space left on device") }
	rest[0].logs.before.Store(&full)
	if err := leader.TransferLeadership(t.Context(), rest[1].cfg.ID); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "the term to be waited for", func() bool { return rest[0].logs.termless.Load() != 0 })
	ctx, cancel := context.WithTimeout(t.Context(), patience/2)
	defer cancel()
	if err := rest[0].Store.Close(ctx); err != nil {
		t.Error(err)
	}
}

// TestFullDiskRests: a node whose disk has just refused a write does not stand for
// election, which it could win, and does so after a while.
func TestFullDiskRests(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, hasty)
	leader := leaderOf(t, nodes)
	rest := others(nodes, leader)
	leader.kill()
	began := time.Now()
	for _, n := range rest {
		n.logs.note(errors.New("no space left on device"))
	}
	resptest.WaitFor(t, "one of them to lead after all", func() bool { return rest[0].IsLeader() || rest[1].IsLeader() })
	if took := time.Since(began); took < rest[0].logs.rest {
		t.Errorf("after %v, want %v and more", took, rest[0].logs.rest)
	}
}

// TestFullDiskAlone: a single node whose disk is full has nobody to hand over to. It says
// so once, not at each of Raft's attempts, tells callers why nothing can be changed,
// and goes on by itself when there is room again.
func TestFullDiskAlone(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1")
	hasty(&n.cfg)
	var log logs
	n.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	n.cfg.ProposeTimeout = 2 * time.Second
	n.open()
	resptest.WaitFor(t, "a cluster of one", func() bool { return settled(n) })
	var attempts atomic.Int64
	full := func() error { attempts.Add(1); return errors.New("no space left on device") }
	n.logs.before.Store(&full)
	_, err := n.Propose(t.Context(), topology.Command{Body: setting(1)})
	if !errors.Is(err, ErrNoLeader) || !strings.Contains(err.Error(), "no space left") {
		t.Errorf("a change: %v", err)
	}
	resptest.WaitFor(t, "some attempts", func() bool { return attempts.Load() > 5 })
	if err := n.Status().DiskError; err == nil {
		t.Error("the status does not tell")
	}
	for line, most := range map[string]int{"the disk refuses the log": 1, "there is no leader": 1, "no longer leads": 1, "level=ERROR": 2} {
		if got := log.count(line); got > most {
			t.Errorf("%d lines with %q after %d attempts:\n%s", got, line, attempts.Load(), &log.text)
		}
	}
	fine := func() error { return nil }
	n.logs.before.Store(&fine)
	resptest.WaitFor(t, "the node to lead again", func() bool { return n.IsLeader() && n.Status().DiskError == nil })
	mustPropose(t, n, setting(2))
	if log.count("the Raft log is writable again") != 1 {
		t.Error("the end is not told")
	}
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

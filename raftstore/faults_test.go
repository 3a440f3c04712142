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

// TestUnauthenticatedInputChangesNothing checks that arbitrary input to the peer port receives at most a nonce and affects neither
// term nor leader. That includes an AppendEntries with a huge term, which would depose the leader permanently.
func TestUnauthenticatedInputChangesNothing(t *testing.T) {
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
			if got := sendRaw(t, n.self.PeerAddr, payload); len(got) > 32 {
				t.Errorf("%s: an unauthenticated client got %d bytes", name, len(got))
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
	resptest.WaitFor(t, "rejections to be counted", func() bool { return leader.peers.port.Strangers() >= 8 })
}

// sendRaw sends payload to addr and returns the whole response.
func sendRaw(t *testing.T, addr string, payload []byte) []byte {
	t.Helper()
	c := resptest.Dial(t, "tcp", addr)
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	c.Write(payload) // the server may already have closed the connection
	c.(*net.TCPConn).CloseWrite()
	got, _ := io.ReadAll(c) // a reset counts as EOF
	return got
}

// forgedAppend returns the wire encoding of an AppendEntries with a huge term.
func forgedAppend(t *testing.T) []byte {
	t.Helper()
	ln := resptest.Listen(t, "tcp", "127.0.0.1:0")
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

func TestIdleConnectionsDoNotLockOutPeers(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1").open()
	for range 2 * maxPending {
		c := resptest.Dial(t, "tcp", n.self.PeerAddr)
		defer c.Close()
	}
	joiner := newNode(t, "n2", n).open()
	resptest.WaitFor(t, "a peer to get through", func() bool { return settled(n, joiner) })
}

// TestUnknownEntryStops checks that a node fails at an unknown log entry without changing its table, also after a restart.
func TestUnknownEntryStops(t *testing.T) {
	t.Parallel()
	n := newCluster(t, 1)[0]
	mustPropose(t, n, group(1))
	want := tableOf(t, n)
	// Simulate an entry from a newer leader.
	n.raft.Apply([]byte(`{"format":1,"type":"slots-teleport","request_id":"r","body":{}}`), 0)
	n.waitFailed()
	if !errors.Is(n.Err(), topology.ErrUnknownCommand) || !strings.Contains(n.Err().Error(), "slots-teleport") {
		t.Errorf("error %v", n.Err())
	}
	n.wantTable(want)
	if _, err := n.Propose(t.Context(), topology.Command{Body: setting(1)}); !errors.Is(err, topology.ErrUnknownCommand) {
		t.Errorf("a stopped node takes commands: %v", err)
	}
	n.kill()
	n.open()
	n.waitFailed()
	n.wantTable(want)
}

func TestLeaderWithHangingDiskIsReplaced(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	leader := leaderOf(t, nodes)
	release := leader.hangDisk()
	defer release()
	rest := others(nodes, leader)
	mustPropose(t, rest[0], group(1)) // the first attempt hangs on the old leader
	if rest[0].leaderID() == leader.cfg.ID {
		t.Error("the leader with the hanging disk still leads")
	}
	release()
	resptest.WaitFor(t, "the old leader to follow", func() bool { return !leader.IsLeader() && leader.State().Groups[1].ID == 1 })
	sameTables(t, nodes...)
}

// TestHangingDiskFailsProposals checks that on a single node with a hung disk, every proposal fails in time with an error that
// names the disk.
func TestHangingDiskFailsProposals(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1")
	n.cfg.PeerTimeout, n.cfg.ProposeTimeout = time.Second, 2*time.Second
	n.open()
	resptest.WaitFor(t, "a cluster of one", func() bool { return settled(n) })
	release := n.hangDisk()
	defer release()
	replies := make(chan error)
	for i := range 2 {
		go func() {
			_, err := n.Propose(t.Context(), topology.Command{Body: setting(i + 1)})
			replies <- err
		}()
	}
	for range 2 {
		select {
		case err := <-replies:
			if !errors.Is(err, ErrUnconfirmed) || !strings.Contains(err.Error(), "is stalled") {
				t.Errorf("a change: %v", err)
			}
		case <-time.After(testTimeout):
			t.Fatal("no answer")
		}
	}
}

func TestLeaderWithFullDiskIsReplaced(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
	leader := leaderOf(t, nodes)
	leader.fillDisk()
	rest := others(nodes, leader)
	mustPropose(t, rest[0], group(1))
	if rest[0].leaderID() == leader.cfg.ID {
		t.Error("the leader with the full disk still leads")
	}
	leader.repairDisk()
	sameTables(t, nodes...)
}

// TestUnstoredTermIsRetried checks that a follower that cannot store a new term stalls instead of panicking, and stores the term
// once its disk recovers.
func TestUnstoredTermIsRetried(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	rest := others(nodes, leader)
	rest[0].fillDisk()
	term := rest[0].Status().Term
	leader.mustTransfer(rest[1].cfg.ID)
	mustPropose(t, rest[1], group(1))
	resptest.WaitFor(t, "the term to be waited for", func() bool { return rest[0].logs.termPending.Load() != 0 })
	resptest.WaitFor(t, "the node to stall", rest[0].logs.stalled)
	if now := rest[0].Status(); now.Term != term || now.DiskError == nil {
		t.Errorf("term %d advanced to %d, disk error %v", term, now.Term, now.DiskError)
	}
	rest[0].repairDisk()
	sameTables(t, nodes...)
	if kept, err := rest[0].logs.GetUint64(termKey); err != nil || kept != rest[0].Status().Term || kept <= term || rest[0].logs.stalled() {
		t.Errorf("term %d is kept, it was %d, and is %d: %v", kept, term, rest[0].Status().Term, err)
	}
}

func TestCloseInterruptsTermRetry(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	nodes := newCluster(t, 3)
	leader := leaderOf(t, nodes)
	rest := others(nodes, leader)
	rest[0].fillDisk()
	leader.mustTransfer(rest[1].cfg.ID)
	resptest.WaitFor(t, "the term to be waited for", func() bool { return rest[0].logs.termPending.Load() != 0 })
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout/2)
	defer cancel()
	if err := rest[0].Store.Close(ctx); err != nil {
		t.Error(err)
	}
}

// TestFullDiskDelaysCandidacy checks that a node abstains from elections for a limited time after a failed write.
func TestFullDiskDelaysCandidacy(t *testing.T) {
	t.Parallel()
	nodes := newClusterWith(t, 3, fastElections)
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

// TestSingleNodeSurvivesFullDisk checks that a single node with a full disk logs the failure once, reports it to callers, and
// recovers automatically.
func TestSingleNodeSurvivesFullDisk(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n1")
	fastElections(&n.cfg)
	log := resptest.NewLog(slog.LevelInfo)
	n.cfg.Logger = slog.New(log)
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
		t.Error("the status has no disk error")
	}
	for line, most := range map[string]int{"the disk refuses the log": 1, "there is no leader": 1, "no longer leads": 1, "ERROR ": 2} {
		if got := log.Count(line); got > most {
			t.Errorf("%d lines with %q after %d attempts:\n%s", got, line, attempts.Load(), strings.Join(log.Lines(""), "\n"))
		}
	}
	n.repairDisk()
	resptest.WaitFor(t, "the node to lead again", func() bool { return n.IsLeader() && n.Status().DiskError == nil })
	mustPropose(t, n, setting(2))
	if log.Count("the Raft log is writable again") != 1 {
		t.Error("the recovery is not logged")
	}
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

func TestNodeWithAFullDiskStartsAndStops(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	n := nodes[2]
	n.close()
	n.cfg.BeforeWrite = func() error { return errors.New("no space left on device") }
	n.open()
	mustPropose(t, leaderOf(t, nodes[:2]), group(1))
	resptest.WaitFor(t, "the problem to be reported", func() bool { return n.Status().DiskError != nil })
	n.close()
}

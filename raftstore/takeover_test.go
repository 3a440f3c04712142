package raftstore

import (
	"bytes"
	"errors"
	"log/slog"
	"testing"
	"time"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// logHook calls a function for each log line.
type logHook func(line []byte)

func (h logHook) Write(line []byte) (int, error) { h(line); return len(line), nil }

// The peer port opens before Raft starts, and a recovered cluster calls its former nodes continuously.
func TestFormerNodeIsCalledWhileItStarts(t *testing.T) {
	t.Parallel()
	old := newNode(t, "old")
	old.cfg.Site = "east"
	old.open()
	survivor := newNode(t, "survivor", old)
	survivor.cfg.Site = "west"
	survivor.open()
	resptest.WaitFor(t, "the join", func() bool { return len(survivor.State().Nodes) == 2 })
	sameTables(t, old, survivor)
	record := old.self
	survivor.close()
	old.close()
	if r := mustRecover(t, survivor); r.After.Epoch < 2*topology.RecoveryGap {
		t.Errorf("got epoch %d, which a recovery at the primary site could exceed", r.After.Epoch)
	}
	survivor.cfg.Join = nil
	survivor.open()

	var early error
	call := func() error { _, err := survivor.peers.dialNode(t.Context(), record, peer.KindRPC); return err }
	old.cfg.Logger = slog.New(slog.NewTextHandler(logHook(func(line []byte) {
		if bytes.Contains(line, []byte("initial configuration")) { // logged by raft.NewRaft
			early = call()
		}
	}), &slog.HandlerOptions{Level: slog.LevelDebug}))
	if old.open(); !errors.Is(early, peer.ErrOtherCluster) {
		t.Fatalf("got %v, want a call that is refused during the start", early)
	}
	_ = call()
	if old.waitFailed(); !errors.Is(old.Err(), ErrRestart) {
		t.Errorf("got %v, want a restart", old.Err())
	}
}

// A node stores the order to take over and fails. The repeated command chooses another node.
func TestRepeatedTakeoverSupersedesAnInterruptedOne(t *testing.T) {
	t.Parallel()
	old := newNode(t, "old").open()
	var west []*node
	for _, id := range []string{"w1", "w2"} {
		n := newNode(t, id, old)
		n.cfg.Site = "west"
		west = append(west, n.open())
	}
	resptest.WaitFor(t, "the joins", func() bool { return len(old.State().Nodes) == 3 })
	sameTables(t, old, west[0], west[1])
	old.kill()
	for _, n := range west {
		second := time.Now().Unix()
		resptest.WaitFor(t, "the next second", func() bool { return time.Now().Unix() > second })
		if _, err := n.local.serveTakeover(t.Context(), nil, [][]byte{[]byte(n.cfg.ID), []byte("test")}); err != nil {
			t.Fatal(err)
		}
		n.kill()
		n.cfg.Join = nil
	}
	west[1].open()
	west[0].open().waitFailed()
	if first, second := west[0].Err(), west[1].Err(); !errors.Is(first, ErrRestart) || second != nil {
		t.Errorf("got %v and %v, want only the first node to restart", first, second)
	}
}

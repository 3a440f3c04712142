package raftstore

import (
	"bytes"
	"errors"
	"log/slog"
	"testing"

	"codis/raftstore/peer"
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
	mustRecover(t, survivor)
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

package router

import (
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// newRecorded starts a router over one master whose run ID is in the table.
func newRecorded(tb testing.TB, cfg Config, settings ...string) (*live, *resptest.Server) {
	tb.Helper()
	server := resptest.StartRedis(tb)
	v := startLive(tb, cfg, withSettings(tb, newState(tb, server.Addr), settings...))
	v.record(server)
	return v, server
}

// record stores a server's run ID in the table, as the leader does after verifying it.
func (v *live) record(server *resptest.Server) {
	v.tb.Helper()
	runID := resp.ParseInfo(server.Do(v.tb, "INFO", "server"))["run_id"]
	v.apply(topology.ServerUpdate{Group: 1, Server: topology.Server{Addr: server.Addr, Version: "7.0.15", RunID: runID}})
}

// restartAndWait restarts the server, waits until a new connection is held back by the unknown run ID, and sends a request.
func restartAndWait(tb testing.TB, v *live, server *resptest.Server, w *wire, request string) {
	tb.Helper()
	server.Kill()
	server.Restart(tb)
	resptest.WaitFor(tb, "a connection waits for the table", func() bool {
		if waiting, _ := inState(v.r, backendUnrecorded); waiting {
			return true
		}
		probe := dialWire(tb, v.r)
		probe.send(request)
		_ = probe.conn.Close()
		return false
	})
	w.send(request)
}

func inState(r *Router, state backendState) (found bool, err error) {
	err = r.eachLoop(r.ctx, func(l *loop) {
		for _, s := range l.servers {
			for _, b := range s.allConns() {
				found = found || b.state == state
			}
		}
	})
	return found, err
}

// TestF4RestartedMasterWaits checks that requests to a master with an unknown run ID wait until the leader records it.
func TestF4RestartedMasterWaits(t *testing.T) {
	t.Parallel()
	v, server := newRecorded(t, Config{})
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "SET", "k", "1")
	restartAndWait(t, v, server, w, "GET k\r\n")
	w.wantNoReply()
	v.record(server)
	w.wantNext("$-1\r\n") // the leader has accepted the empty server
	w.wantReply("+OK\r\n", "SET", "k", "2")
}

// TestF4UnrecordedMasterIsRefused checks that requests fail if the leader does not record the run ID, and that later ones fail
// immediately.
func TestF4UnrecordedMasterIsRefused(t *testing.T) {
	t.Parallel()
	v, server := newRecorded(t, Config{})
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "SET", "k", "1")
	restartAndWait(t, v, server, w, "SET k 2\r\n")
	v.set("hold-deadline", "50ms")
	w.wantNextPart(errBackendUnrecorded.Error())
	v.set("hold-deadline", "1m") // later requests must not wait again
	for range 20 {
		w.wantPart(errBackendUnrecorded.Error(), "SET", "k", "2")
	}
	reply, err := server.Client(t).Do(t.Context(), "DBSIZE")
	if err != nil || reply.Int != 0 {
		t.Errorf("the server has %d keys, %v", reply.Int, err)
	}
	v.record(server)
	w.wantReply("+OK\r\n", "SET", "k", "2")
}

// TestF4UnrecordedMasterWhenTheLeaseIsBack checks that a connection to an unverified process, opened for stale reads, is not used
// after the lease returns.
func TestF4UnrecordedMasterWhenTheLeaseIsBack(t *testing.T) {
	t.Parallel()
	var until atomic.Int64
	start := time.Now()
	clock := func() int64 { return 1 + int64(time.Since(start)) } // it must run, or the backoff after a failed dial would never end
	until.Store(1 << 60)
	v, server := newRecorded(t, Config{Clock: clock, LeaseUntil: until.Load}, "on-quorum-loss", "reads")
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "SET", "k", "1")
	until.Store(1)
	server.Kill()
	server.Restart(t)
	resptest.WaitFor(t, "a stale read", func() bool {
		return dialWire(t, v.r).do("GET", "k") == "$-1\r\n"
	})
	until.Store(1 << 60)
	w.send("SET k 2\r\n")
	w.wantNoReply()
	v.record(server)
	w.wantNext("+OK\r\n")
}

package router

import (
	"context"
	"errors"
	"os"

	"codis/router/internal/routing"
	"codis/router/poll"
	"codis/router/resp"
)

// dialOptions returns the options common to all server connections. The kernel accepts connections for a busy server, but
// the handshake waits like any request, so backend-timeout applies to it.
func (r *Router) dialOptions(at routing.Target) resp.ClientOptions {
	t := r.table.Load()
	return resp.ClientOptions{Addr: at.Addr, User: at.User, Password: t.Password(at), TLS: at.TLS, DialTimeout: t.Limits.DialTimeout, Timeout: t.Limits.BackendTimeout}
}

// dialTool opens a blocking connection to a server, for work on a goroutine.
func (r *Router) dialTool(ctx context.Context, at routing.Target, db int) (*resp.Client, error) {
	opts := r.dialOptions(at)
	opts.Name, opts.DB = r.connName(), db
	return resp.Dial(ctx, opts)
}

// dial runs on its own goroutine. It connects, authenticates, selects the database and transfers the socket to the loop, which
// calls opened.
func (b *backend) dial(ctx context.Context) {
	opts := b.l.r.dialOptions(b.srv.Target)
	opts.Name, opts.DB, opts.Protocol = b.l.r.connName(), b.key.db(), b.key.protocol()
	opts.Timeout = max(opts.Timeout, opts.DialTimeout)
	if b.key == listenerKey {
		opts.Name = b.l.r.listenerName()
	}
	if err := b.connect(ctx, opts, true); err != nil {
		b.l.post(func() { b.failed(err) })
	}
}

func (b *backend) connect(ctx context.Context, opts resp.ClientOptions, withScripts bool) error {
	client, err := resp.Dial(ctx, opts)
	if err != nil {
		return err
	}
	began := b.l.r.cfg.Clock()
	replies, err := client.Pipeline(ctx, []string{"CLIENT", "ID"}, []string{"MULTI"}, []string{"EXEC"}, []string{"ECHO", ""})
	if err != nil {
		return err
	}
	roundTrip := b.l.r.cfg.Clock() - began
	b.clientID = replies[0].Int
	b.transacts = replies[1].Err() == nil && replies[2].Err() == nil
	info, err := fetchServerInfo(ctx, client)
	if b.runID = info["run_id"]; err == nil && withScripts && b.l.r.scripts.Preload(ctx, client, b.runID) != nil {
		// A script may have exceeded the server's size limits. Reconnect without preloading; ensureLoaded loads scripts on demand.
		_ = client.Close()
		return b.connect(ctx, opts, false)
	}
	if err != nil {
		_ = client.Close()
		return err
	}
	if b.key.tracked() {
		_, err := client.Do(ctx, trackingCommand(b.key)...)
		b.tracks = err == nil // without tracking, keys are polled on each tick
	}
	conn, err := client.Detach()
	if err != nil {
		_ = client.Close()
		return err
	}
	return b.l.take(conn, func(c socket) poll.Handler {
		b.srv.noteRoundTrip(roundTrip)
		b.markers.echoes, b.isRedis, b.version = replies[3].Err() == nil, info["valkey_version"] == "", info["redis_version"]
		b.opened(c)
		return b
	})
}

// opened is called by the loop once the connection is registered.
func (b *backend) opened(c socket) {
	if b.state == backendClosed {
		c.Close()
		return
	}
	b.conn = c
	b.srv.runID = b.runID
	b.srv.markReplied()
	if !b.recorded() {
		b.awaitRecord()
		return
	}
	b.begin()
}

// begin sends the queued requests, if the lease allows it.
func (b *backend) begin() {
	b.state, b.progress = backendReady, b.l.now
	if b.lapsed() && b.carriesBound() {
		// The leader kills the connections of an unreachable node. Requests queued before or while the lease was expired must not
		// be sent, even under a new lease, because their slots may have migrated (SAFETY L4). The loop's clock was read after the
		// connection was established, so the check covers the whole dial.
		b.abort(errBackendNoLease)
		return
	}
	if b.began = true; !b.transacts {
		b.refuseQueued()
	}
	b.markDirty()
}

// failed runs on the loop after a dial error.
func (b *backend) failed(err error) {
	b.srv.stats.DialErrors++
	if b.srv.hung = false; errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) {
		b.srv.markHung()
	}
	if !b.srv.hung { // otherwise the next dial waits for the server to resume
		b.srv.backOff(err)
	}
	b.drop(err)
}

// errBackendUnrecorded is returned if a master's run ID differs from the table's.
var errBackendUnrecorded = errors.New("the server has restarted and may have lost data, so it is unavailable until the leader has verified it, see CODIS.GROUPS; nothing was sent")

// recorded reports whether the server's run ID matches the routing table. A restarted master may have lost data, so requests stay
// queued until the leader has verified it (SAFETY F4), usually within a second. The check is skipped if the table has no run ID, or
// if the node has no lease and thus no leader to wait for.
func (b *backend) recorded() bool {
	want := b.srv.recordedID
	return want == "" || want == b.runID || b.srv.role != routing.RoleMaster && !b.srv.health.Usable || !b.l.leased()
}

// awaitRecord waits for the table to record the server's run ID, unless a wait for the same process has already
// failed.
func (b *backend) awaitRecord() {
	b.state, b.opening = backendUnrecorded, b.l.now
	if b.srv.refused == b.runID {
		b.refuse()
	}
}

// refuse aborts a connection to a restarted server whose new run ID did not reach the routing table in time.
func (b *backend) refuse() {
	b.srv.refused = b.runID
	b.srv.backOff(errBackendUnrecorded)
	b.abort(errBackendUnrecorded)
}

// recheckRecords closes connections whose run ID does not match the routing table. Such connections can be opened while the node
// has no lease.
func (l *loop) recheckRecords() {
	for _, s := range l.servers {
		for _, b := range s.allConns() {
			if b.state == backendReady && !b.recorded() {
				b.abort(errBackendClosed)
			}
		}
	}
}

// adoptRecords applies the run IDs of a new table, and activates the connections that were waiting for them.
func (l *loop) adoptRecords(t *routing.Table) {
	for i, s := range l.servers {
		if s.recordedID != "" && s.recordedID != t.RunIDs[i] && s.role == routing.RoleMaster { // the master has restarted
			l.doubtWrites(setOf(s.Group))
		}
		if s.role == routing.RoleReplica && s.health.Usable && !t.Health[i].Usable && len(s.allConns()) > 0 { // its invalidations may be late too
			l.tracker.invalidateGroup(s.Group)
		}
		s.recordedID, s.health = t.RunIDs[i], t.Health[i]
		for _, b := range s.allConns() {
			if b.state == backendUnrecorded && b.recorded() {
				b.begin()
			}
		}
		if s.lastErr == errBackendUnrecorded && (s.recordedID == s.refused || s.role != routing.RoleMaster) {
			s.dialDelay, s.lastErr = 0, nil
		}
	}
}

// refuseQueued fails the queued transactions of a new connection whose user may not call MULTI. None has been sent yet.
func (b *backend) refuseQueued() {
	refused := make(map[*request]bool)
	for q := range b.fifo.all() {
		if q.transaction {
			refused[q] = true
		}
	}
	if len(refused) == 0 {
		return
	}
	frames, queued := b.out, b.fifo
	b.out, b.fifo = nil, fifo{}
	scan := queueScanner()
	rest := frames
	var order []*request
	for q := queued.pop(); q != nil; q = queued.pop() {
		n, err := scan.Next(rest)
		if err != nil || n == 0 {
			panic("router: a connection's output buffer does not match its request queue")
		}
		if !refused[q] {
			b.fifo.push(q)
			b.out = b.l.pool.Append(b.out, rest[:n])
		} else {
			order = append(order, q)
		}
		rest = rest[n:]
	}
	b.l.pool.Put(frames)
	for _, q := range order {
		b.l.complete(q, b.srv.appendError(nil, errNoTransactions))
	}
}

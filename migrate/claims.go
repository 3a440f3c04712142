package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// claims distinguishes the copies written by a rule job's batch from the target's own keys, which may also match the rule. A name
// is added to a reserved set on the target before its copy is written, and removed when a client writes that key (SAFETY C2 to C4).
type claims struct {
	state     *topology.State
	groups    [2]int // source and target
	set, mark string
	match     mover.Match

	// follower reads the target's replication stream. It is nil if the target denies access.
	follower  *stream.Follower
	marked    int64 // ID of the mover's latest transaction in the stream
	touchedMu sync.Mutex
	touched   map[int][][]byte // names that clients have written, by database

	stop     context.CancelFunc
	releaser sync.WaitGroup

	// turn is held during requests to the target, and guards the fields below.
	turn   chan struct{}
	target *pipeline.Conn
	latest map[int][][]byte // the key names passed to the last Claim call, by database
	// source is a connection to the source if the job resolves name conflicts, and nil otherwise (SAFETY C6).
	source *pipeline.Conn
	// quarantined counts the keys that have lost a name conflict, parallel to groups.
	quarantined [2]int
}

// releaseEvery is the interval at which names written by clients are removed from the set.
const releaseEvery = 10 * time.Millisecond

func (t task) claimsKey() string { return fence.ClaimsKey(t.job, t.from) }

// openClaims deletes the copies of earlier attempts, which a failover may have restored, and starts watching the target.
func (b *batch) openClaims(ctx context.Context, s *topology.State, name string) (_ *claims, err error) {
	c := &claims{state: s, groups: [2]int{b.from, b.to}, set: b.claimsKey(), mark: string(fence.AppendFenceKey(nil, b.epoch)),
		match: matchOf(s, b.task), touched: map[int][][]byte{}, latest: map[int][][]byte{}, turn: make(chan struct{}, 1)}
	if c.target, err = b.connectAsOwner(ctx, s, b.to, name); err != nil {
		return nil, err
	}
	if s.Jobs[b.job].Options.Consent {
		if c.source, err = b.connectAsOwner(ctx, s, b.from, name); err != nil {
			c.target.Close()
			return nil, err
		}
	}
	if err = b.confirm(ctx); err == nil {
		_, err = mover.Drop(ctx, c.target, claimed(c.set))
	}
	if err == nil {
		err = b.dropReserved(ctx, c.target, b.task)
	}
	if err == nil {
		handler := stream.Handler{Written: c.written, Flushed: func(int) {}} // flushes are ignored here; the mover detects them through its marker key
		c.follower, err = stream.Follow(ctx, b.c.options(s, b.to, s.Groups[b.to].Master, toolName), handler)
	}
	if err != nil && !errors.Is(err, stream.ErrRefused) {
		c.disconnect()
		return nil, err
	}
	// Cancelling the batch must not break the connection before settle has used it.
	ctx, c.stop = context.WithCancel(context.WithoutCancel(ctx))
	c.releaser.Go(func() { c.target.KeepAlive(ctx) })
	if c.source != nil {
		c.releaser.Go(func() { c.source.KeepAlive(ctx) })
	}
	c.releaser.Go(func() {
		for period.Sleep(ctx, releaseEvery) == nil {
			unlock := c.lock()
			_ = c.release(ctx) // on error, the next Claim call retries and reports it
			unlock()
		}
	})
	return c, nil
}

func (c *claims) lock() (unlock func()) {
	c.turn <- struct{}{}
	return func() { <-c.turn }
}

// written records client writes on the target. It recognizes the mover's transactions by the marker that starts them.
func (c *claims) written(w stream.Write) {
	switch {
	case string(w.Key) == c.mark:
		c.marked = w.Transaction
	case w.Transaction != 0 && w.Transaction == c.marked:
	case w.Command == "del", w.Command == "unlink", w.Command == "hdel": // may be an expiry rather than a client write
	case w.Command == "rename" && slices.ContainsFunc(w.Keys, fence.IsReserved): // see quarantine
	case !fence.IsReserved(w.Key) && c.match(w.DB, w.Key):
		c.touchedMu.Lock()
		defer c.touchedMu.Unlock()
		c.touched[w.DB] = append(c.touched[w.DB], resp.AppendBulk(nil, w.Key))
	}
}

// release drops the claims on names that clients have written.
func (c *claims) release(ctx context.Context) error {
	c.touchedMu.Lock()
	touched := maps.Clone(c.touched)
	c.touchedMu.Unlock()
	for db, names := range touched {
		if _, _, err := partition(ctx, c.target, db, names, "SREM", c.set); err != nil {
			return err
		}
		c.touchedMu.Lock()
		if c.touched[db] = c.touched[db][len(names):]; len(c.touched[db]) == 0 {
			delete(c.touched, db)
		}
		c.touchedMu.Unlock()
	}
	return nil
}

// sync waits for the target's stream to catch up, and then calls release.
func (c *claims) sync(ctx context.Context) error {
	if c.follower == nil {
		return nil
	}
	info, err := c.target.Info(ctx, "replication")
	if err == nil {
		err = c.follower.Reach(ctx, resp.Info(info).Int("master_repl_offset"))
	}
	return cmp.Or(err, c.release(ctx))
}

// Claim implements mover.Config.Claim.
func (c *claims) Claim(ctx context.Context, db int, writes, deletions [][]byte) (copies [][]byte, err error) {
	defer c.lock()()
	ctx, cancel := withGrace(ctx)
	defer cancel()
	if err := c.sync(ctx); err != nil {
		return nil, err
	}
	_, fresh, err := partition(ctx, c.target, db, writes, "SISMEMBER", c.set)
	if err != nil {
		return nil, err
	}
	taken, _, err := partition(ctx, c.target, db, fresh, "EXISTS")
	if err != nil {
		return nil, err
	}
	superseded, err := c.resolve(ctx, db, taken)
	if err != nil {
		return nil, err
	}
	if _, _, err = partition(ctx, c.target, db, slices.DeleteFunc(fresh, superseded.Has), "SADD", c.set); err != nil {
		return nil, err
	}
	c.latest[db] = writes
	if copies, _, err = partition(ctx, c.target, db, deletions, "SISMEMBER", c.set); err == nil && len(superseded) > 0 {
		err = superseded
	}
	return copies, err
}

// resolve handles key names that exist on both the source and the target. If clients are routed to the target for a name, it quarantines
// the source's key, and otherwise the target's. It returns the names that it has quarantined on the source, or an error if the job may
// not resolve conflicts.
func (c *claims) resolve(ctx context.Context, db int, names [][]byte) (mover.Superseded, error) {
	if len(names) == 0 {
		return nil, nil
	}
	if c.source == nil {
		return nil, &conflict{c.state, c.groups, db, names}
	}
	var losers [2][][]byte
	superseded, placement := mover.Superseded{}, c.state.Placement()
	for _, name := range names {
		if c.state.Slots[placement.Slot(db, pipeline.Text(name))].Group == c.groups[1] {
			losers[0], superseded[string(name)] = append(losers[0], name), true
		} else {
			losers[1] = append(losers[1], name)
		}
	}
	for i, conn := range []*pipeline.Conn{c.source, c.target} {
		n, err := quarantine(ctx, conn, db, losers[i])
		if c.quarantined[i] += n; err != nil {
			return nil, err
		}
	}
	return superseded, nil
}

// grace bounds how long a failed batch waits for the target to update the set of claims.
const grace = 2 * time.Second

// withGrace returns a context that is cancelled one grace period after ctx, so that a request in flight can finish and leave its
// connection usable.
func withGrace(ctx context.Context) (context.Context, func()) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, func() { cancel(context.Cause(ctx)) }) })
	return longer, func() {
		stop()
		cancel(nil)
	}
}

// settle updates the set of claims after a batch has failed, so that the cleanup deletes the right keys.
func (c *claims) settle(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
	defer cancel()
	defer context.AfterFunc(ctx, c.stop)() // on timeout, stop the releaser goroutine, which may hold the lock
	defer c.lock()()
	_ = c.sync(ctx) // fails after FLUSHALL, or if the target is down
	for db := range c.latest {
		_ = c.reclaim(ctx, db)
	}
}

// Flushed implements mover.Config.Flushed.
func (c *claims) Flushed(ctx context.Context, db int) error {
	defer c.lock()()
	ctx, cancel := withGrace(ctx)
	defer cancel()
	return c.reclaim(ctx, db)
}

// reclaim repeats the last Claim if the target's database was flushed. A flush deletes the set, and the copies in flight may
// arrive after it.
func (c *claims) reclaim(ctx context.Context, db int) error {
	_, flushed, err := partition(ctx, c.target, db, [][]byte{resp.AppendBulkString(nil, c.mark)}, "EXISTS")
	if err != nil || len(flushed) == 0 {
		return err
	}
	placement := c.state.Placement()
	c.latest[db] = slices.DeleteFunc(c.latest[db], func(name []byte) bool {
		return c.state.Slots[placement.Slot(db, pipeline.Text(name))].Group == c.groups[1]
	})
	_, _, err = partition(ctx, c.target, db, c.latest[db], "SADD", c.set)
	return err
}

// close stops the goroutines and closes the connections.
func (c *claims) close() {
	c.stop()
	c.releaser.Wait()
	if c.follower != nil {
		c.follower.Close()
	}
	c.disconnect()
}

func (c *claims) disconnect() {
	if c.source != nil {
		c.source.Close()
	}
	c.target.Close()
}

// claimed returns a Lister for the copies that a batch has written to its target.
func claimed(set string) mover.Lister {
	return func(ctx context.Context, c *pipeline.Conn, visit mover.Visit) error {
		return c.EachDatabase(ctx, func(db pipeline.Database) error {
			return scanSet(ctx, c, set, 1000, func(names [][]byte) error { return visit(db, names) })
		})
	}
}

// scanSet calls visit with each non-empty page of a set's members, which are RESP-encoded.
func scanSet(ctx context.Context, c *pipeline.Conn, set string, count int, visit func(names [][]byte) error) error {
	for cursor := "0"; ; {
		c.Add("SSCAN", set, cursor, "COUNT", strconv.Itoa(count))
		replies, err := c.Do(ctx)
		if err != nil {
			return err
		}
		var names [][]byte
		if cursor, names, err = pipeline.Page(replies[0]); err == nil && len(names) > 0 {
			err = visit(names)
		}
		if err != nil || cursor == "0" {
			return err
		}
	}
}

// partition runs a command for each name, and splits the names by whether the reply is nonzero.
func partition(ctx context.Context, c *pipeline.Conn, db int, names [][]byte, command string, args ...string) (yes, no [][]byte, err error) {
	if err := c.Select(ctx, db); err != nil || len(names) == 0 {
		return nil, nil, err
	}
	for _, name := range names {
		c.Add(append(append([]string{command}, args...), string(pipeline.Text(name)))...)
	}
	replies, err := c.Do(ctx)
	for i, reply := range replies {
		switch r, err := c.Parse(command, reply); {
		case err != nil:
			return nil, nil, err
		case r.Int != 0:
			yes = append(yes, names[i])
		default:
			no = append(no, names[i])
		}
	}
	return yes, no, err
}

// conflict is the error for key names that exist in two groups.
type conflict struct {
	state  *topology.State
	groups [2]int
	db     int
	names  [][]byte
}

func (c *conflict) Error() string {
	key, more := pipeline.Text(c.names[0]), ""
	if len(c.names) > 1 {
		more = fmt.Sprintf(" (and at least %d more)", len(c.names)-1)
	}
	var servers [2]string
	for i, group := range c.groups {
		if servers[i] = c.state.Groups[group].Master; c.state.Slots[c.state.Placement().Slot(c.db, key)].Group == group {
			servers[i] += " (visible to clients)"
		}
	}
	return fmt.Sprintf("name conflict: key %.64q in database %d%s exists on %s and on %s; RENAME or DEL one of them directly on its server", key, c.db, more, servers[0], servers[1])
}

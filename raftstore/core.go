package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/lease"
	"codis/raftstore/topology"
)

// core is what all parts of a Store share: Raft, the published table and the lifetime of their goroutines. Store.open fills it in.
type core struct {
	cfg       Config
	log       *slog.Logger
	raftLines *repeats      // rate-limits Raft's own log lines
	self      topology.Node // as announced to peers; Voter and JoinedAt are unset
	lease     lease.Lease   // this node's own lease

	table     *table
	fsm       *fsm
	raft      *raft.Raft
	transport *transport
	logs      *logStore
	stopRaft  func() raft.Future // the first call shuts Raft down; every call returns the same future

	failOnce sync.Once
	failed   chan struct{}
	failure  error // written before failed is closed

	ctx     context.Context // cancelled by Close or by a failure
	cancel  context.CancelCauseFunc
	wg      sync.WaitGroup
	spawnMu sync.Mutex
	closing bool          // guarded by spawnMu; no more goroutines may start
	closed  chan struct{} // closed when Close has finished
}

func (co *core) state() *topology.State { return co.table.state.Load() }

func (co *core) waitEpoch(ctx context.Context, epoch uint64) error {
	return co.wait(ctx, func() bool { return co.state().Epoch >= epoch })
}

// waitApplied blocks until this node's FSM has applied the entry at index.
func (co *core) waitApplied(ctx context.Context, index uint64) error {
	return co.wait(ctx, func() bool { return co.table.applied.Load() >= index })
}

// wait blocks until done returns true, ctx ends, or the store closes or fails.
func (co *core) wait(ctx context.Context, done func() bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(co.ctx, func() { cancel(context.Cause(co.ctx)) })()
	return co.table.wait(ctx, done)
}

func (co *core) isLeader() bool { return co.raft.State() == raft.Leader }

func (co *core) err() error {
	select {
	case <-co.failed:
		return co.failure
	default:
		return nil
	}
}

// fail records a fatal error and stops Raft, so that this node does not disturb its peers.
func (co *core) fail(err error) {
	co.failOnce.Do(func() {
		co.failure = err
		co.cancel(err) // cancel before closing co.failed, so that waiters see a stopped store
		close(co.failed)
		co.lease.End()
		co.log.Error("this node has stopped participating in the cluster", "error", err)
		future := co.stopRaft()
		// Waiting on the future also closes the transport, so that peers fail fast instead of timing out.
		co.spawn(func() { _ = future.Error() })
	})
}

// isSelf reports whether n is this node, rather than a node with the same ID but another data directory.
func (co *core) isSelf(n topology.Node) bool {
	return n.ID == co.self.ID && n.Incarnation == co.self.Incarnation
}

// spawn starts a goroutine that Close waits for. It returns false if the store is closing.
func (co *core) spawn(f func()) bool {
	co.spawnMu.Lock()
	defer co.spawnMu.Unlock()
	if co.closing {
		return false
	}
	co.wg.Go(f)
	return true
}

// gone reports whether a node is absent from Raft's committed configuration. The latest configuration would be wrong here: a leader
// that removes itself must not stop before its peers have stored the removal.
func (co *core) gone(id string) bool {
	servers := co.fsm.knownServers()
	return len(servers) > 0 && !slices.Contains(servers, id)
}

// bootstrap makes this node the only voter of a new Raft cluster.
func (co *core) bootstrap() error {
	first := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(co.self.ID), Address: raft.ServerAddress(co.self.ID)}
	if err := co.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{first}}).Error(); err != nil {
		return fmt.Errorf("bootstrap in %s: %w", co.cfg.Dir, err)
	}
	return nil
}

// format returns the newest format that this node supports.
func (co *core) format() topology.Format {
	if f := co.cfg.seams.format; f != 0 {
		return f
	}
	return topology.StateFormat
}

// electIfAlone skips the election timeout if this node is the only voter.
func (co *core) electIfAlone() error {
	future := co.raft.GetConfiguration()
	if err := future.Error(); err != nil {
		return fmt.Errorf("raft configuration: %w", err)
	}
	for _, server := range future.Configuration().Servers {
		if (server.Suffrage == raft.Voter) != (server.ID == raft.ServerID(co.self.ID)) {
			return nil
		}
	}
	if len(future.Configuration().Servers) == 0 {
		return nil
	}
	me := raft.ServerID(co.self.ID)
	request := &raft.TimeoutNowRequest{RPCHeader: co.header()}
	if err := co.transport.TimeoutNow(me, raft.ServerAddress(me), request, &raft.TimeoutNowResponse{}); err != nil {
		co.log.Debug("cannot start an immediate election", "error", err)
	}
	return nil
}

// header returns the header of this node's Raft messages.
func (co *core) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(co.self.ID), Addr: []byte(co.self.ID)}
}

func (co *core) leaderID() string {
	_, id := co.raft.LeaderWithID()
	return string(id)
}

// untilLeaderChange returns a context that ends after limit or when the leader changes.
func (co *core) untilLeaderChange(ctx context.Context, leaderChanged <-chan struct{}, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errTimeout)
	co.spawn(func() {
		select {
		case <-leaderChanged:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, cancel
}

// await waits for a Raft future or for ctx.
func (co *core) await(ctx context.Context, future raft.Future) error {
	return co.awaitAndNotify(ctx, future, func(error) {})
}

// awaitAndNotify is like await, but also calls notify when the future completes, even if ctx has ended by then.
func (co *core) awaitAndNotify(ctx context.Context, future raft.Future, notify func(error)) error {
	if co.ctx.Err() != nil {
		return permanent{ErrClosed}
	}
	co.failOnClose(future)
	done := make(chan error, 1)
	go func() {
		err := future.Error()
		notify(err)
		co.transport.committed.all()
		done <- err
	}()
	select {
	case err := <-done:
		if errors.Is(err, raft.ErrRaftShutdown) {
			return permanent{ErrClosed}
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-co.ctx.Done():
		return permanent{ErrClosed}
	}
}

// failOnClose makes a future fail once the store is closed. Raft never completes the futures that are still queued when it shuts
// down, unless their ShutdownCh field is set. The field is exported but the futures' types are not, so setting it needs reflection.
func (co *core) failOnClose(future raft.Future) {
	if field := reflect.Indirect(reflect.ValueOf(future)).FieldByName("ShutdownCh"); field.CanSet() {
		field.Set(reflect.ValueOf(co.closed))
	}
}

// now returns Boottime, unless Config.Clock replaces it.
func (co *core) now() int64 {
	if co.cfg.Clock != nil {
		return co.cfg.Clock()
	}
	return Boottime()
}

// servers returns the sorted IDs in Raft's latest configuration.
func (co *core) servers() (voters, nonvoters []string) {
	future := co.raft.GetConfiguration()
	if future.Error() != nil {
		return nil, nil
	}
	for _, server := range future.Configuration().Servers {
		if server.Suffrage == raft.Voter {
			voters = append(voters, string(server.ID))
		} else {
			nonvoters = append(nonvoters, string(server.ID))
		}
	}
	slices.Sort(voters)
	slices.Sort(nonvoters)
	return voters, nonvoters
}

// logLeadership logs a leader change, at debug level while an unwritable disk makes leadership flap.
func (co *core) logLeadership(level slog.Level, msg string, args ...any) {
	if co.logs.refusal() != nil {
		level = slog.LevelDebug
	}
	co.log.Log(context.Background(), level, msg, args...)
}

// poke signals a one-slot channel without blocking.
func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

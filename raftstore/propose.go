package raftstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/tidwall/redcon"

	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// proposer commits commands and forwards admin commands, through whichever node is the leader.
type proposer struct {
	*core
	local  *localNode
	events *raftEvents
	peers  *peerClient

	admin          atomic.Pointer[AdminHandler]
	commits        commitTimes
	waiting        commitWait
	latency        atomic.Int64      // how long the last no-op entry took to commit
	explainUpgrade func(error) error // adds the outdated nodes to an UPGRADE refusal
}

func (pr *proposer) propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, pr.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	done, err := pr.commit(ctx, c)
	if err != nil {
		return topology.Outcome{}, err
	}
	if err := pr.waitApplied(ctx, done.Index); err != nil {
		return done.Outcome, fmt.Errorf("entry %d is committed, but not applied on this node yet: %w", done.Index, err)
	}
	return done.Outcome, nil
}

// commit returns when the leader has applied the command.
func (pr *proposer) commit(ctx context.Context, c topology.Command) (applied, error) {
	if c.RequestID == "" {
		c.RequestID = rand.Text()
	}
	if c.At == 0 {
		c.At = time.Now().UnixMilli()
	}
	data, err := c.Encode()
	if err != nil {
		return applied{}, err
	}
	var done applied
	err = pr.withLeader(ctx, func(leader string) error {
		changed := pr.events.leaderChanged.next()
		if leader != pr.leaderID() {
			return ErrNotLeader
		}
		// An unresponsive leader may be replaced. Until then, another attempt would only queue behind this one on a slow disk.
		ctx, cancel := pr.untilLeaderChange(ctx, changed, pr.cfg.ProposeTimeout)
		defer cancel()
		var err error
		if leader == pr.self.ID {
			done, err = pr.applyHere(ctx, data)
		} else {
			err = pr.peers.callJSON(ctx, &done, leader, "PROPOSE", string(data))
		}
		if isCode(err, string(topology.CodeUpgrade)) {
			return permanent{asTopologyError(err)}
		}
		return err
	})
	return done, err
}

// permanent wraps an error that must not be retried.
type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

// firstPause is the initial delay of withLeader's exponential backoff.
const firstPause = 5 * time.Millisecond

// withLeader calls try until it succeeds, fails permanently, or ctx ends. It retries after a leader change or a backoff.
func (pr *proposer) withLeader(ctx context.Context, try func(leader string) error) error {
	last := error(ErrNoLeader)
	backoff := period.Backoff{Min: firstPause, Max: pr.cfg.HeartbeatTimeout}
	for {
		if err := pr.local.checkRunning(); err != nil {
			return err
		}
		changed := pr.events.leaderChanged.next()
		err := ErrNoLeader
		if leader := pr.leaderID(); leader != "" {
			err = try(leader)
		} else if refusal := pr.logs.refusal(); refusal != nil {
			err = fmt.Errorf("%w; node %s cannot write to its disk: %w", ErrNoLeader, pr.self.ID, refusal)
		}
		var final permanent
		switch {
		case err == nil:
			return nil
		case errors.As(err, &final):
			return final.error
		case isCode(err, codeUnknown):
			return err
		case !period.Expired(ctx) || errors.Is(last, ErrNoLeader):
			last = err // after ctx has ended, keep the earlier, more specific error
		}
		select {
		case <-changed:
		case <-time.After(backoff.Next()):
		case <-pr.ctx.Done():
		case <-ctx.Done():
			if errors.Is(last, context.Cause(ctx)) || errors.Is(last, ErrUnconfirmed) {
				return last
			}
			return fmt.Errorf("%w: %w", context.Cause(ctx), last)
		}
	}
}

// applyHere commits an encoded command. It fails unless this node is the leader.
func (pr *proposer) applyHere(ctx context.Context, data []byte) (applied, error) {
	// A leader must not write an entry that it could not read back.
	c, err := topology.DecodeCommand(data)
	if err != nil {
		return applied{}, permanent{err}
	}
	// Every other member must be able to read it too.
	if err := pr.state().Admit(c); err != nil {
		return applied{}, permanent{pr.explainUpgrade(err)}
	}
	if err := pr.stuck(); err != nil {
		return applied{}, err
	}
	began := time.Now()
	future := pr.raft.Apply(data, pr.cfg.PeerTimeout) // Raft takes no context, and blocks here while a write hangs
	if err := pr.awaitCommit(ctx, future); err != nil {
		return applied{}, pr.whyUnconfirmed(ctx, err)
	}
	pr.commits.change.Observe(time.Since(began).Seconds())
	pr.spawn(func() { pr.transport.commits.spread(future.Index(), pr.raft.CurrentTerm()) })
	switch reply := future.Response().(type) {
	case applied:
		return reply, nil
	case error:
		return applied{}, permanent{reply}
	default:
		return applied{}, permanent{fmt.Errorf("unexpected state machine result %T", reply)}
	}
}

// whyUnconfirmed turns a commit timeout on the leader into ErrUnconfirmed, and returns other errors unchanged.
func (pr *proposer) whyUnconfirmed(ctx context.Context, err error) error {
	if ctx.Err() == nil && !errors.Is(err, raft.ErrEnqueueTimeout) || !pr.isLeader() {
		return err
	}
	return pr.unconfirmed()
}

// unconfirmed returns ErrUnconfirmed with any known cause.
func (pr *proposer) unconfirmed() error {
	return fmt.Errorf("%w: node %s is the leader%s", ErrUnconfirmed, pr.self.ID, pr.describeDelay())
}

// stuck returns an error if entries have been pending for longer than the leader and then a follower may take to store one. New entries
// would only pile up in the log and in memory; the pending ones suffice to detect when the quorum returns.
func (pr *proposer) stuck() error {
	if pr.waiting.lasts() <= max(pr.cfg.PeerTimeout, 2*pr.cfg.DiskTimeout) {
		return nil
	}
	return pr.unconfirmed()
}

// describeDelay names the known causes of slow commits: the leader's disk, or other voters.
func (pr *proposer) describeDelay() string {
	voters, _ := pr.servers()
	text := ""
	if pr.logs.stalled() {
		text = "; " + errDiskStalled.Error() + " on the leader, check its disk"
	}
	for _, l := range pr.peers.contacts.laggards(voters) {
		does := "is not storing log entries"
		if l.Silent {
			does = "is unreachable"
		}
		text += fmt.Sprintf("; node %s %s", l.ID, does)
		if l.Why != "" {
			text += " (" + l.Why + ")"
		}
	}
	return text
}

func (pr *proposer) forwardAdmin(ctx context.Context, caller string, args [][]byte) ([]byte, error) {
	search, cancel := context.WithTimeoutCause(ctx, pr.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	var reply []byte
	err := pr.withLeader(search, func(leader string) error {
		var err error
		reply, err = pr.forwardTo(ctx, leader, caller, args)
		if err == nil || errors.Is(err, errNotSent) || isCode(err, codeNotLeader) || errors.Is(err, ErrNotLeader) {
			return err
		}
		return permanent{err}
	})
	return reply, err
}

func (pr *proposer) forwardTo(ctx context.Context, leader, caller string, args [][]byte) ([]byte, error) {
	if leader == pr.self.ID {
		handler := pr.admin.Load()
		if handler == nil || !pr.isLeader() {
			return nil, ErrNotLeader
		}
		return (*handler)(ctx, caller, args), nil
	}
	command := []string{"ADMIN", caller}
	for _, arg := range args {
		command = append(command, string(arg))
	}
	reply, err := pr.peers.call(ctx, leader, command...)
	var refusal *resp.ServerError
	if err != nil && !errors.Is(err, errNotSent) && !errors.As(err, &refusal) {
		return nil, fmt.Errorf("the leader did not reply, so the command may or may not have run: %w", err)
	}
	return reply, err
}

// commitWait measures how long entries have been pending without any commit. Entries commit in order.
type commitWait struct {
	mu      sync.Mutex
	pending int       // guarded by mu
	since   time.Time // guarded by mu
}

func (w *commitWait) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending++; w.pending == 1 {
		w.since = time.Now()
	}
}

func (w *commitWait) end(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending--
	if err == nil {
		w.since = time.Now()
	}
}

// lasts returns how long entries have been pending without a commit, or 0 if none is pending.
func (w *commitWait) lasts() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending == 0 {
		return 0
	}
	return time.Since(w.since)
}

// awaitCommit waits for the future of a log entry, and counts the entry as pending until the future completes.
func (pr *proposer) awaitCommit(ctx context.Context, future raft.Future) error {
	pr.waiting.begin()
	return pr.awaitAndNotify(ctx, future, pr.waiting.end)
}

// commitEntry commits a no-op entry and waits until all earlier entries are applied.
func (pr *proposer) commitEntry(ctx context.Context) error {
	if err := pr.stuck(); err != nil {
		return err
	}
	began := time.Now()
	err := pr.awaitCommit(ctx, pr.raft.Barrier(pr.cfg.PeerTimeout))
	if err == nil {
		pr.latency.Store(int64(time.Since(began)))
		pr.commits.lease.Observe(time.Since(began).Seconds())
	}
	return err
}

func (pr *proposer) servePropose(ctx context.Context, _ redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 1 {
		return nil, errArguments
	}
	if !pr.isLeader() {
		return nil, ErrNotLeader
	}
	ctx, cancel := context.WithTimeoutCause(ctx, pr.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	done, err := pr.applyHere(ctx, args[0])
	if err != nil {
		return nil, err
	}
	return done, nil
}

func (pr *proposer) serveAdmin(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) < 2 {
		return nil, errArguments
	}
	if !pr.isLeader() {
		return nil, ErrNotLeader
	}
	handler := pr.admin.Load()
	if handler == nil {
		return nil, fmt.Errorf("node %s does not accept admin commands yet", pr.self.ID)
	}
	return (*handler)(ctx, string(args[0]), args[1:]), nil
}

package raftstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"codis/raftstore/topology"
	"codis/router/resp"
)

// Propose has the leader commit a command, whichever node leads, and returns when
// this node has applied it, too. If the command was refused, Outcome.Err says why.
// The error of Propose itself means that there was no decision, or that this node
// has not applied it in time. Propose tries again when leadership changes. The
// request ID makes that safe; an empty one is filled in.
func (s *Store) Propose(ctx context.Context, c topology.Command) (topology.Outcome, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, s.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	done, err := s.commit(ctx, c)
	if err != nil {
		return topology.Outcome{}, err
	}
	if err := s.waitApplied(ctx, done.Index); err != nil {
		return done.Outcome, fmt.Errorf("entry %d is committed, but not applied on this node yet: %w", done.Index, err)
	}
	return done.Outcome, nil
}

// commit returns when the leader has applied the command.
func (s *Store) commit(ctx context.Context, c topology.Command) (applied, error) {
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
	err = s.withLeader(ctx, func(leader string) error {
		// A leader that does not answer may have been replaced long ago. So don't wait
		// for it longer than this, but ask whoever leads by then.
		ctx, cancel := context.WithTimeout(ctx, s.cfg.PeerTimeout)
		defer cancel()
		var err error
		if leader == s.self.ID {
			done, err = s.applyHere(ctx, data)
		} else {
			err = s.callJSON(ctx, &done, leader, "PROPOSE", string(data))
		}
		if isCode(err, string(topology.CodeUpgrade)) {
			return permanent{asTopologyError(err)}
		}
		return err
	})
	return done, err
}

// permanent wraps an error that neither another try nor another leader can cure.
type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

// firstPause is the first of withLeader's pauses. Each is twice as long as the last one.
const firstPause = 5 * time.Millisecond

// withLeader calls try with the leader's ID until it succeeds, fails for good, or
// the context ends. Between tries it waits for another leader or for a short pause.
func (s *Store) withLeader(ctx context.Context, try func(leader string) error) error {
	last := error(ErrNoLeader)
	for pause := firstPause; ; pause = min(2*pause, s.cfg.HeartbeatTimeout) {
		if err := s.whyStopped(); err != nil {
			return err
		}
		changed := s.leaderChanged.next()
		err := ErrNoLeader
		if leader := s.leaderID(); leader != "" {
			err = try(leader)
		} else if refusal := s.logs.refusal(); refusal != nil {
			err = fmt.Errorf("%w; node %s cannot write to its disk: %w", ErrNoLeader, s.self.ID, refusal)
		}
		var final permanent
		switch {
		case err == nil:
			return nil
		case errors.As(err, &final):
			return final.error
		case isCode(err, codeUnknown):
			return err
		case ctx.Err() == nil || errors.Is(last, ErrNoLeader):
			last = err // once the context has ended, errors only say that
		}
		select {
		case <-changed:
		case <-time.After(pause):
		case <-s.ctx.Done():
		case <-ctx.Done():
			if errors.Is(last, context.Cause(ctx)) || errors.Is(last, ErrUnconfirmed) {
				return last
			}
			return fmt.Errorf("%w: %w", context.Cause(ctx), last)
		}
	}
}

func (s *Store) leaderID() string {
	_, id := s.raft.LeaderWithID()
	return string(id)
}

// applyHere commits an encoded command; only the leader can.
func (s *Store) applyHere(ctx context.Context, data []byte) (applied, error) {
	// A leader must not write an entry that it could not read back.
	c, err := topology.DecodeCommand(data)
	if err != nil {
		return applied{}, permanent{err}
	}
	// Nor one that another member could not read.
	if err := s.State().Admit(c); err != nil {
		return applied{}, permanent{s.namingOutdated(err)}
	}
	if err := s.stuck(); err != nil {
		return applied{}, err
	}
	began := time.Now()
	future := s.raft.Apply(data, s.cfg.PeerTimeout) // the timeout is needed while a write hangs: Raft takes no entry then, and knows no context
	if err := s.await(ctx, s.waiting.watch(future)); err != nil {
		return applied{}, s.whyUnconfirmed(ctx, err)
	}
	s.commits.change.Observe(time.Since(began).Seconds())
	s.spawn(func() { s.transport.commits.spread(future.Index(), s.raft.CurrentTerm()) })
	switch answer := future.Response().(type) {
	case applied:
		return answer, nil
	case error:
		return applied{}, permanent{answer}
	default:
		return applied{}, permanent{fmt.Errorf("unexpected state machine result %T", answer)}
	}
}

// whyUnconfirmed returns ErrUnconfirmed if this node still leads and the entry was just not
// confirmed in time. It returns any other error as it is.
func (s *Store) whyUnconfirmed(ctx context.Context, err error) error {
	if ctx.Err() == nil && !errors.Is(err, raft.ErrEnqueueTimeout) || !s.IsLeader() {
		return err
	}
	return s.unconfirmed()
}

// unconfirmed returns ErrUnconfirmed with what is known of the reason.
func (s *Store) unconfirmed() error {
	return fmt.Errorf("%w: node %s is the leader%s", ErrUnconfirmed, s.self.ID, s.heldUp())
}

// stuck returns an error if no majority has stored an entry of this leader for long. A further one would only wait with those
// that wait already, in the log and in memory, for as long as that lasts. Those show when it is over.
func (s *Store) stuck() error {
	if s.waiting.lasts() <= s.cfg.PeerTimeout {
		return nil
	}
	return s.unconfirmed()
}

// heldUp says what delays entries: the leader's own disk, or other voters. It is
// empty when nothing is known.
func (s *Store) heldUp() string {
	voters, _ := s.servers()
	text := ""
	if s.logs.stalled() {
		text = "; " + errDiskStalled.Error() + " on the leader, check its disk"
	}
	for _, l := range s.contacts.laggards(voters) {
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

// await waits for a future of Raft, which knows no context. When the context ends
// first, the goroutine that waits goes on until Raft answers. Close does not wait
// for that goroutine: a Raft that shuts down never answers what it had queued for
// the FSM, so Close would wait for ever.
func (s *Store) await(ctx context.Context, future raft.Future) error {
	if s.ctx.Err() != nil {
		return permanent{ErrClosed}
	}
	answered := make(chan error, 1)
	go func() {
		err := future.Error()
		s.transport.committed.all()
		answered <- err
	}()
	select {
	case err := <-answered:
		if errors.Is(err, raft.ErrRaftShutdown) {
			return permanent{ErrClosed}
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-s.ctx.Done():
		return permanent{ErrClosed}
	}
}

// ForwardAdmin has the leader run an admin command, with the caller's identity, and
// returns the raw RESP reply. The command is run at most once: if the leader has
// received it and does not answer, nobody knows whether it was run, and the error
// says so. The context limits how long the command may run, ProposeTimeout how long
// to look for a leader.
func (s *Store) ForwardAdmin(ctx context.Context, caller string, args [][]byte) ([]byte, error) {
	search, cancel := context.WithTimeoutCause(ctx, s.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	var answer []byte
	err := s.withLeader(search, func(leader string) error {
		var err error
		answer, err = s.forwardTo(ctx, leader, caller, args)
		if err == nil || errors.Is(err, errNotSent) || isCode(err, codeNotLeader) || errors.Is(err, ErrNotLeader) {
			return err
		}
		return permanent{err}
	})
	return answer, err
}

func (s *Store) forwardTo(ctx context.Context, leader, caller string, args [][]byte) ([]byte, error) {
	if leader == s.self.ID {
		handler := s.admin.Load()
		if handler == nil || !s.IsLeader() {
			return nil, ErrNotLeader
		}
		return (*handler)(ctx, caller, args), nil
	}
	words := []string{"ADMIN", caller}
	for _, arg := range args {
		words = append(words, string(arg))
	}
	reply, err := s.call(ctx, leader, words...)
	var refusal *resp.ServerError
	if err != nil && !errors.Is(err, errNotSent) && !errors.As(err, &refusal) {
		return nil, fmt.Errorf("the leader did not reply, so the command may or may not have run: %w", err)
	}
	return reply, err
}

// commitWait measures how long entries have been waiting for a majority without any
// of them being confirmed. Entries are confirmed in their order.
type commitWait struct {
	mu      sync.Mutex
	pending int       // guarded by mu
	since   time.Time // guarded by mu
}

// watch counts an entry as waiting until Error of the returned future returns.
func (w *commitWait) watch(f raft.Future) raft.Future {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending++; w.pending == 1 {
		w.since = time.Now()
	}
	return watchedFuture{f, w}
}

func (w *commitWait) end(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending--
	if err == nil {
		w.since = time.Now()
	}
}

// lasts returns how long entries have been waiting; 0 when none waits.
func (w *commitWait) lasts() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending == 0 {
		return 0
	}
	return time.Since(w.since)
}

// watchedFuture ends the wait of its entry in Error, which must be called once.
type watchedFuture struct {
	raft.Future
	wait *commitWait
}

func (f watchedFuture) Error() error {
	err := f.Future.Error()
	f.wait.end(err)
	return err
}

package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
)

// With colocate auto, a request whose keys are in several slots waits while the leader adds a rule, and is then dispatched again
// (COMMANDS K1 to K3). The leader runs one job at a time, so a loop has one call in flight, and all such requests wait for it.

const (
	// refusalLifetime is how long a loop repeats a refusal instead of asking the leader again.
	refusalLifetime = int64(time.Second)
	maxRefusals     = 256
	maxOthers       = 2
	// slowDeadlines is the age of a call, in multiples of hold-deadline, at which requests fail without waiting for it. They would
	// otherwise keep stalling the other requests on their connections.
	slowDeadlines = 5
	// maxDetections bounds the scripts that await a call after they have run.
	maxDetections = 16
)

var errRulePending = errors.New("TRYAGAIN these keys need a co-location rule, which was not in effect within hold-deadline; " +
	"nothing was run, and the leader continues to add it, see CODIS.JOBS")

// crossSlot is the refusal of a request that a rule could fix. It is valid as long as the request's arguments are.
type crossSlot struct {
	error
	use affinity.Use
}

// colocator gets the rules that a loop's requests need.
type colocator struct {
	l *loop
	// call is nil unless the leader is working on a demand. detected lists the scripts whose demands come next.
	call     *ruleCall
	detected []*ruleCall
	refusals map[string]ruleRefusal // by demandKind
	// others holds, by demandKind, some different keys of the requests that have met a call in flight. They count as repetitions.
	others map[string][]string
}

// ruleCall is a demand, and the sessions that wait for its outcome.
type ruleCall struct {
	demand affinity.Demand
	// script is the use of a script with undeclared keys. It is empty for other demands.
	script  affinity.Use
	began   int64
	waiting map[*session]func()
}

type ruleRefusal struct {
	reason error
	until  int64
	layout *topology.Placement
}

// demandKind identifies the demands that get the same reply from the leader.
func demandKind(d affinity.Demand) string {
	return fmt.Sprint(d.Family, d.Open, d.Script, d.Reach == nil, d.Reach)
}

// failOrWait handles an error from the locator. It returns the result of dispatch.
func (s *session) failOrWait(cmd *command.Command, err error) (taken bool) {
	if err = s.l.colocator.resolve(s, cmd, err); err != nil {
		s.fail(cmd, err)
	}
	return err != nil
}

// resolve returns the error for the client, or nil if it has paused the session until the request's rule is in effect.
func (c *colocator) resolve(s *session, cmd *command.Command, err error) error {
	spans, ok := errors.AsType[*crossSlot](err)
	if !ok {
		return err
	}
	d := affinity.NewDemand(spans.use, s.origin(cmd))
	d.Script = cmd.RunsScript()
	if reason := c.request(&ruleCall{demand: d}); reason != nil {
		return fmt.Errorf("%w; no automatic rule, because %v", c.l.locator.refuse(spans.use, spans.error), reason)
	}
	return c.wait(s)
}

// origin describes a request of this session.
func (s *session) origin(cmd *command.Command) affinity.Origin {
	return affinity.Origin{Command: displayName(cmd.Name), Client: s.login.caller(s), Reach: s.login.account.KeyPrefixes()}
}

// automatic reports whether requests get their rules from the leader.
func (r *Router) automatic() bool { return r.cfg.Colocate != nil && r.affinities.Automatic() }

// request makes sure that a call is in flight, or returns the reason why the demand gets no rule.
func (c *colocator) request(next *ruleCall) (reason error) {
	l, kind := c.l, demandKind(next.demand)
	if r := c.refusals[kind]; l.now < r.until && r.layout == l.table.Placement {
		return r.reason
	}
	keys, others := fmt.Sprint(next.demand.Keys), c.others[kind]
	if next.demand.Waiting = len(others); slices.Contains(others, keys) {
		next.demand.Waiting--
	}
	if reason := l.r.affinities.Check(&next.demand, l.table.Epoch, l.table.Placement); reason != nil {
		return reason
	}
	if c.call != nil {
		if len(others) < maxOthers && len(c.others) < maxRefusals && !slices.Contains(others, keys) && !slices.Equal(next.demand.Keys, c.call.demand.Keys) {
			c.others[kind] = append(others, keys)
		}
		return nil
	}
	c.others = map[string][]string{}
	c.call, next.began, next.waiting = next, l.now, map[*session]func(){}
	l.r.spawn(func(ctx context.Context) {
		err := l.r.cfg.Colocate(ctx, next.demand)
		l.r.adoptNewest(ctx)
		l.post(func() { c.finish(kind, err) })
	})
	return nil
}

// finish resumes the requests that wait for the call.
func (c *colocator) finish(kind string, err error) {
	l, call := c.l, c.call
	if c.call = nil; err != nil && !errors.Is(err, context.DeadlineExceeded) {
		if c.refusals == nil || len(c.refusals) >= maxRefusals {
			c.refusals = map[string]ruleRefusal{}
		}
		c.refusals[kind] = ruleRefusal{err, l.now + refusalLifetime, l.table.Placement}
		if call.script.Keys != nil {
			l.r.affinities.Observe(call.script)
		}
	}
	detected := c.detected
	c.detected = nil
	for _, next := range detected {
		c.detect(next.demand, next.script)
	}
	for _, resume := range call.waiting {
		resume()
	}
}

// wait pauses a session until the call has finished, or returns errRulePending after hold-deadline.
func (c *colocator) wait(s *session) error {
	l, call := c.l, c.call
	limit := int64(l.table.Limits.HoldDeadline)
	left := s.waitingSince() + limit - l.now
	if left <= 0 || l.now-call.began > slowDeadlines*limit || len(call.waiting) >= l.table.Limits.HoldRequests {
		return errRulePending
	}
	s.txn.park(s)
	resume := s.awaitStep("colocate")
	timer := time.AfterFunc(time.Duration(left), func() {
		l.post(func() {
			if resume := call.waiting[s]; resume != nil {
				resume()
			}
		})
	})
	call.waiting[s] = func() {
		timer.Stop()
		delete(call.waiting, s)
		resume()
	}
	return nil
}

// detect asks for the rule of a script that uses undeclared keys. If that is refused, it records the script, as with
// colocate suggest, and returns false.
func (c *colocator) detect(d affinity.Demand, use affinity.Use) bool {
	next := &ruleCall{demand: d, script: use}
	switch reason := c.request(next); {
	case errors.Is(reason, affinity.ErrPlaced) && use.Slot(c.l.table.Placement) != everySlot: // it has its rule by now
	case reason != nil, len(c.detected) >= maxDetections:
		c.l.r.affinities.Observe(use)
		return false
	case c.call != next && !c.pending(use.Script):
		c.detected = append(c.detected, next)
	}
	return true
}

// pending reports whether a script is waiting for its rule.
func (c *colocator) pending(script string) bool {
	is := func(call *ruleCall) bool { return call.script.Script == script }
	return c.call != nil && (is(c.call) || slices.ContainsFunc(c.detected, is))
}

package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
)

// With colocate auto, a request whose keys are in several slots waits while the leader adds a rule, and is then dispatched again
// (COMMANDS U1 to U3). A loop has one call in flight for each kind of request, and all requests of that kind wait for it.

const (
	// refusalLifetime is how long a loop repeats a refusal instead of asking the leader again.
	refusalLifetime = int64(time.Second)
	// batchRefusalLifetime replaces it for the leader's refusal of a batch, which should rarely wait in vain.
	batchRefusalLifetime = int64(time.Minute)
	maxRefusals          = 256
	// maxRuleCalls bounds a loop's calls in flight. Further requests wait for any of them.
	maxRuleCalls = 32
)

var errRulePending = errors.New("TRYAGAIN these keys need a co-location rule, which the cluster cannot add at the moment; " +
	"nothing was run, see CODIS.JOBS and CODIS.INFO")

// crossSlot is the refusal of a request that a rule could fix. It is valid as long as the request's arguments are.
type crossSlot struct {
	error
	use affinity.Use
	// transfer is set for a RENAME or COPY that can run across groups if it gets no rule.
	transfer bool
}

// colocator gets the rules that a loop's requests need.
type colocator struct {
	l *loop
	// calls holds the demands that the leader is working on, by demandKind.
	calls map[string]*ruleCall
	// refusals is indexed by demandID, or for errRulePending by demandKind.
	refusals map[string]ruleRefusal
}

// ruleCall is a demand in flight.
type ruleCall struct {
	// script is the name of the script whose undeclared keys need the rule, or empty.
	script  string
	waiting map[*session]func()
}

type ruleRefusal struct {
	reason error
	until  int64
	layout *topology.Placement
}

// demandKind identifies the demands that one rule may serve.
func demandKind(d affinity.Demand) string {
	if d.Batch {
		return fmt.Sprint(d.Keys[0].DB, d.Objects[0].Prefix, d.Objects[0].Others, d.Reach == nil, d.Reach)
	}
	return fmt.Sprint(d.Family, d.Open, d.Script, d.Transfer, d.ReadOnly, d.Reach == nil, d.Reach)
}

// demandID identifies the demands that get the same reply from the leader.
func demandID(d affinity.Demand) string {
	if d.Open && d.Names == nil && len(d.Objects) == 0 {
		return demandKind(d)
	}
	return fmt.Sprint(demandKind(d), d.Keys)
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
	switch {
	case !ok:
		return err
	case !c.l.r.automatic():
		return c.l.locator.refuse(s, cmd, spans.use, spans.error)
	}
	d := affinity.NewDemand(spans.use, s.origin(cmd))
	d.Script = cmd.RunsScript() || s.txn.hasScript()
	d.Eager = !d.Script && s.txn.watch == nil && cmd.Name != "watch" // the job's later cutovers would abort a WATCH
	d.Transfer = spans.transfer
	call, reason := c.request(d, spans.use)
	if d.Transfer && reason != nil && !errors.Is(reason, errRulePending) {
		c.l.post(s.awaitStep(transferStep))
		return nil
	}
	switch c.count(s, d.Origin, spans.use, reason); {
	case reason == nil:
		return c.wait(s, call)
	case errors.Is(reason, errRulePending):
		return reason
	}
	return c.explain(spans.error, spans.use, d, reason)
}

// count reports a request that needs a rule to the health check. refusal is nil if the request waits for the rule.
func (c *colocator) count(s *session, origin affinity.Origin, use affinity.Use, refusal error) {
	const maxNames = 8
	names := []string{origin.Command}
	if tx := s.txn.open; tx != nil {
		names = []string{"MULTI"}
		for _, queued := range tx.commands[:min(len(tx.commands), maxNames)] {
			names = append(names, displayName(queued.cmd.Name))
		}
		names = slices.Compact(append(names, origin.Command))
	}
	if use.Script == "" {
		use.Script = c.scriptOf(s)
	}
	if !errors.Is(refusal, errRulePending) {
		c.l.r.affinities.Count(use, affinity.Traffic{Commands: strings.Join(names, " "), Client: origin.Client, Refused: refusal != nil}, time.Now())
	}
}

// scriptOf returns the name of the script in the request that a session is dispatching, or of the first one in its transaction, or "".
func (c *colocator) scriptOf(s *session) string {
	if tx := s.txn.open; tx != nil {
		if i := slices.IndexFunc(tx.commands, func(c queued) bool { return c.cmd.RunsScript() }); i >= 0 {
			return tx.request(i).Script().Name
		}
	} else if scanner := queueScanner(); s.lastCommand.RunsScript() {
		if n, _ := scanner.Next(c.l.current); n > 0 {
			return (&affinity.Request{Cmd: s.lastCommand, Args: scanner.Args()}).Script().Name
		}
	}
	return ""
}

// CrossSlotTraffic returns the kinds of requests that currently wait for co-location rules on this node, or are refused.
func (r *Router) CrossSlotTraffic() []affinity.Traffic { return r.affinities.Traffic(time.Now()) }

// explain records a use that gets no automatic rule, and extends its refusal with the reason and the remedy.
func (c *colocator) explain(refusal error, use affinity.Use, d affinity.Demand, reason error) error {
	c.l.r.affinities.ObserveRefused(use, d, c.l.table.Placement)
	return fmt.Errorf("%w; no automatic rule, because %v", c.l.locator.advise(use, refusal), reason)
}

// origin describes a request of this session.
func (s *session) origin(cmd *command.Command) affinity.Origin {
	user := s.login.account
	return affinity.Origin{Command: displayName(cmd.Name), Client: s.login.caller(s), Reach: user.KeyPrefixes(), ReadOnly: user.ReadsOnly()}
}

// automatic reports whether requests get their rules from the leader.
func (r *Router) automatic() bool { return r.cfg.Colocate != nil && r.affinities.Automatic() }

// request returns a call after which the demand should be repeated, or the reason why it gets no rule.
func (c *colocator) request(d affinity.Demand, use affinity.Use) (_ *ruleCall, reason error) {
	l, kind, id := c.l, demandKind(d), demandID(d)
	for _, key := range []string{id, kind} {
		if r := c.refusals[key]; l.now < r.until && r.layout == l.table.Placement {
			return nil, r.reason
		}
	}
	if call := c.calls[kind]; call != nil {
		return call, nil
	}
	if reason := l.r.affinities.Check(&d, l.table.Epoch, l.table.Placement); reason != nil {
		return nil, c.refuse(id, reason, refusalLifetime)
	}
	for _, call := range c.calls {
		if len(c.calls) >= maxRuleCalls {
			return call, nil
		}
	}
	call := &ruleCall{script: use.Script, waiting: map[*session]func(){}}
	if c.calls == nil {
		c.calls = map[string]*ruleCall{}
	}
	c.calls[kind] = call
	l.r.spawn(func(ctx context.Context) {
		err := l.r.cfg.Colocate(ctx, d)
		l.r.adoptNewest(ctx)
		l.post(func() {
			switch delete(c.calls, kind); {
			case err != nil && d.Batch:
				_ = c.refuse(kind, err, batchRefusalLifetime)
			case errors.Is(err, context.DeadlineExceeded):
				_ = c.refuse(kind, errRulePending, refusalLifetime)
			case err != nil && call.script != "": // the script may have finished, so record the refusal even if no request waits
				_ = c.explain(errCrossSlot, use, d, c.refuse(id, err, refusalLifetime))
			case err != nil:
				_ = c.refuse(id, err, refusalLifetime)
			}
			for _, resume := range call.waiting {
				resume()
			}
		})
	})
	return call, nil
}

// refuse remembers the reason for a refusal, and returns it.
func (c *colocator) refuse(key string, reason error, lifetime int64) error {
	if c.refusals == nil || len(c.refusals) >= maxRefusals {
		c.refusals = map[string]ruleRefusal{}
	}
	c.refusals[key] = ruleRefusal{reason, c.l.now + lifetime, c.l.table.Placement}
	return reason
}

// wait pauses a session until a call has finished, which can take as long as the rule's job makes progress. The request is also
// dispatched again after each hold-deadline, because the node may have lost its lease.
func (c *colocator) wait(s *session, call *ruleCall) error {
	l, limit := c.l, c.l.table.Limits.HoldDeadline
	gaveUp := s.ended && l.now-s.waitingSince() >= int64(limit) // the client may have repeated the request on another connection
	if gaveUp || len(call.waiting) >= l.table.Limits.HoldRequests {
		return errRulePending
	}
	s.txn.park(s)
	resume := s.awaitStep("colocate")
	timer := time.AfterFunc(limit, func() {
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

// callOf returns the call that a script is waiting for, or nil.
func (c *colocator) callOf(r *affinity.Request) *ruleCall {
	name := ""
	for _, call := range c.calls {
		if call.script != "" && name == "" {
			name = r.Script().Name
		}
		if call.script != "" && call.script == name {
			return call
		}
	}
	return nil
}

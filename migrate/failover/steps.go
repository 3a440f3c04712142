package failover

import (
	"context"
	"log/slog"
	"time"

	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// step is a kind of action.
type step uint8

const (
	// stepPromote continues the promotion that is recorded in the state.
	stepPromote step = iota + 1
	// stepBegin starts an automatic failover.
	stepBegin
	// stepRecord records a server's run ID, replication ID and version in the state.
	stepRecord
	// stepMaster restores the role of a master that an external client has turned into a replica.
	stepMaster
	// stepFollow makes a server a replica of the master.
	stepFollow
	// stepForget records that a former master's lost writes can no longer be counted.
	stepForget
	// stepNote records a message in the history.
	stepNote
	// stepBound records an upper bound on the writes lost in a failover.
	stepBound
	// stepHeartbeat writes the group key and a heartbeat on the master.
	stepHeartbeat
	// stepGuard binds the replicas to the master's current process.
	stepGuard
	// stepRecover finds the newest copy after the master has restarted.
	stepRecover
	// stepSuspend keeps a restarted replica from synchronizing with an unverified master.
	stepSuspend
	// stepDiverged records that a replica has rejected replicated commands.
	stepDiverged
	// stepRepair resynchronizes a diverged replica.
	stepRepair
	// stepIdentify checks whether a new process has the group's data.
	stepIdentify
	// stepConnect is stepFollow for a remote replica, and stepLock replaces that replica's credentials afterwards.
	stepConnect
	stepLock
	// stepHandOver moves the master to the primary site. stepTakeOver does so after a forced promotion of that site.
	stepHandOver
	stepTakeOver
	// stepAdopt keeps a master that has returned after a forced promotion.
	stepAdopt
	// stepEvict is stepGuard for a master with replicas that have left the group.
	stepEvict
	// stepRelieve switches over from an unfit master.
	stepRelieve
	// stepPace delays the next full synchronization of a replica.
	stepPace
	// stepReread makes the prober read the settings of the group's servers again.
	stepReread
)

// steps describes every step. Each is idempotent, and checks the state again before it changes a server.
var steps = [...]struct {
	name string
	do   func(*reconciler, context.Context, action) error
}{
	stepPromote:   {"promote", (*reconciler).promotion},
	stepBegin:     {"begin a promotion", (*reconciler).begin},
	stepRecord:    {"record a server", (*reconciler).record},
	stepMaster:    {"restore the master role", (*reconciler).restoreMaster},
	stepFollow:    {"configure a replica", (*reconciler).makeFollow},
	stepForget:    {"discard a divergence point", (*reconciler).forgetFork},
	stepNote:      {"record an alert", (*reconciler).note},
	stepBound:     {"estimate write loss", (*reconciler).commitBound},
	stepHeartbeat: {"maintain the group key", (*reconciler).writeHeartbeat},
	stepGuard:     {"maintain the restart guard", (*reconciler).maintainGuard},
	stepRecover:   {"find the newest copy", (*reconciler).recoverGroup},
	stepSuspend:   {"suspend replication", (*reconciler).suspend},
	stepDiverged:  {"record a diverged replica", (*reconciler).recordDiverged},
	stepRepair:    {"resynchronize a replica", (*reconciler).resync},
	stepIdentify:  {"identify a server's data", (*reconciler).inspectIdentity},
	stepConnect:   {"connect a remote replica", (*reconciler).connectRemote},
	stepLock:      {"guard a remote replica", (*reconciler).lockReplica},
	stepHandOver:  {"switch over to the primary site", (*reconciler).handOverGroup},
	stepTakeOver:  {"take over from a lost site", (*reconciler).takeOverGroup},
	stepAdopt:     {"keep a returned master", (*reconciler).adoptMaster},
	stepEvict:     {"disconnect former replicas", (*reconciler).evictFormerReplicas},
	stepRelieve:   {"replace an unfit master", (*reconciler).relieveMaster},
	stepPace:      {"delay a synchronization", (*reconciler).pauseSyncs},
	stepReread:    {"read the settings", (*reconciler).reread},
}

// rest returns the delay after a successful step before the same action may run again.
func (s step) rest(c Config) time.Duration {
	switch s {
	case stepMaster, stepFollow, stepReread:
		return c.CareEvery
	case stepHeartbeat, stepGuard, stepEvict: // aligned to the clock, so that all groups share one wakeup
		return period.Left(time.Now(), time.Second)
	case stepNote, stepSuspend, stepRepair, stepIdentify, stepConnect:
		return time.Second
	case stepRecover:
		return recoverEvery
	}
	return 0
}

// action is a step and its arguments.
type action struct {
	step step
	// epoch is the group's epoch at the time of the decision.
	epoch uint64
	// addr is the server that the step acts on.
	addr string
	// input identifies what the action acts on. If it differs from that of the previous action with the same key, the retry delay
	// is skipped.
	input any
	// reason explains the step in logs and in the history.
	reason string
	kind   topology.PromotionKind // for stepBegin
	force  bool                   // for stepBegin
	login  *topology.Credentials  // for stepFollow; nil selects the guard's
	server topology.Server        // for stepRecord
	fork   *topology.Fork         // for stepFollow, stepForget and stepBound
	bound  topology.Bound         // for stepBound
	level  slog.Level             // for stepNote
	// request is nil unless an operator has requested a stepFollow.
	request *resyncRequest
}

// key identifies the actions of a group that must not run concurrently.
type key struct {
	step step
	addr string
}

var promotionKey = key{step: stepPromote}

func (a action) key() key {
	switch a.step {
	case stepPromote, stepBegin, stepHandOver, stepTakeOver, stepRelieve:
		return promotionKey
	case stepMaster, stepFollow, stepForget, stepConnect:
		return key{stepFollow, a.addr}
	case stepGuard, stepEvict, stepPace:
		return key{step: stepGuard}
	case stepHeartbeat, stepBound:
		return key{step: a.step}
	}
	return key{a.step, a.addr}
}

func (r *reconciler) record(ctx context.Context, a action) error {
	_, err := r.c.propose(ctx, topology.Command{ExpectGroupEpoch: a.epoch, Body: topology.ServerUpdate{Group: r.group, Server: a.server}})
	if err == nil && a.reason != "" {
		r.c.note(ctx, r.group, slog.LevelWarn, a.reason)
	}
	return stale(err)
}

func (r *reconciler) note(ctx context.Context, a action) error {
	r.noteOnce(ctx, a.addr, a.level, a.reason)
	return nil
}

func (r *reconciler) reread(context.Context, action) error {
	for _, server := range r.c.store.State().Groups[r.group].Servers {
		if r.c.cfg.Reconfigured != nil {
			r.c.cfg.Reconfigured(server.Addr)
		}
	}
	return nil
}

func (r *reconciler) forgetFork(ctx context.Context, a action) error {
	return r.commit(ctx, topology.ForkMeasured{Group: r.group, Epoch: a.fork.Epoch, LostBytes: -1, Note: a.reason})
}

func (r *reconciler) commitBound(ctx context.Context, a action) error {
	return r.commit(ctx, topology.ForkBounded{Group: r.group, Epoch: a.fork.Epoch, AtMost: a.bound})
}

func (r *reconciler) recordDiverged(ctx context.Context, a action) error {
	return r.commit(ctx, topology.ReplicaDiverged{Group: r.group, Addr: a.addr})
}

func (r *reconciler) maintainGuard(ctx context.Context, a action) error {
	err := r.keepGuard(ctx, a)
	if err == nil {
		r.persistRoles(ctx, a)
	}
	return err
}

func (r *reconciler) commit(ctx context.Context, body topology.Body) error {
	_, err := r.c.propose(ctx, topology.Command{Body: body})
	return stale(err)
}

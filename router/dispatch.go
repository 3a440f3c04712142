package router

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"

	"codis/migrate/fence"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

var (
	errCrossSlot = errors.New("CROSSSLOT Keys in request don't hash to the same slot: use a common hash tag, as in {user1}:name and {user1}:cart")
	// errReserved is returned for keys that are reserved for slot migration.
	errReserved = errors.New("ERR keys that begin with " + strconv.Quote(fence.Prefix) + " are reserved for slot migration")
	// errNoTable is returned before the node has seen a slot table.
	errNoTable = errors.New("CLUSTERDOWN this node has no slot table yet: it has not joined a cluster, see CODIS.INFO")
)

const (
	noAuthText   = "-NOAUTH Authentication required.\r\n"
	adminPrefix  = "codis."
	peerCommand  = "codis.peer"
	attackVerb   = "post"
	attackHeader = "host:"
)

// dispatch starts one request. frame is its encoded form; both frame and args are valid only during the call. A false result means
// that the session is paused and the same request must be dispatched again.
func (s *session) dispatch(args [][]byte, frame []byte) (taken bool) {
	cmd := command.Lookup(args[0])
	if cmd == nil || cmd.Subs != nil || !cmd.CheckArity(len(args)) {
		unlisted := cmd == nil
		if cmd = s.l.r.commands.Catalog().Find(args); cmd == nil && unlisted && !isNodeCommand(args[0]) && s.onReplicas == nil && s.l.awaitsCatalog(s) {
			s.shown = false
			return false
		}
	}
	if s.onReplicas != nil && s.overtakesReplicaRead(cmd, args) {
		s.shown = false
		return s.awaitReplies()
	}
	if s.l.r.monitors.Active() && (s.waitsSince == 0 || !s.shown) {
		s.l.showRequest(s, cmd, args)
	}
	if w := s.txn.watch; w != nil && w.parked != nil && !s.txn.unpark(s) {
		return false
	}
	if s.txn.active() && s.txn.queue(s, cmd, args, frame) {
		return true
	}
	if cmd == nil {
		s.dispatchOther(args)
		return true
	}
	s.lastCommand = cmd
	switch {
	case s.limited && (!s.allowed(cmd) || !s.login.mayUse(s, cmd, args) || s.discovery.intercept(s, cmd, args)):
	case !cmd.CheckArity(len(args)):
		s.respond(cmd, cmd.AppendArityError(nil))
	case cmd.Policy == command.PolicyLocal:
		return s.local(cmd, args)
	case !cmd.Supported():
		s.respond(cmd, cmd.AppendText(nil))
	case !s.l.leased() && s.l.needsLease(cmd):
		return s.withoutLease(cmd)
	case !s.enterPath(s.pathOf(cmd)):
		return false
	case cmd.Policy == command.PolicyRoute:
		return s.route(cmd, args, frame)
	case cmd.Policy == command.PolicySplit:
		return s.l.splitter.split(s, cmd, args, frame)
	case cmd.Policy == command.PolicyBroadcast && toleratesOutage(cmd, args):
		return s.l.splitter.broadcastAvailable(s, cmd, args, frame)
	case cmd.Policy == command.PolicyBroadcast:
		return s.l.splitter.broadcast(s, cmd, args, frame)
	case cmd.Policy == command.PolicyBlock:
		return s.l.blocker.block(s, cmd, args)
	case cmd.Policy == command.PolicyScan:
		return s.scanAll(cmd, args)
	case cmd.Policy == command.PolicyPublish:
		return s.l.pubsub.publish(s, cmd, args, frame)
	case cmd.Policy == command.PolicyExec:
		return s.txn.exec(s, cmd)
	case cmd.Policy == command.PolicyWatch:
		return s.txn.watchKeys(s, cmd, args, frame)
	case cmd.Policy == command.PolicyWait:
		return s.writes.wait(s, cmd, args)
	default:
		return s.forwardAny(cmd, args, frame)
	}
	return true
}

// isNodeCommand reports whether dispatchOther handles a command, so that it need not be looked up on the servers.
func isNodeCommand(name []byte) bool {
	return command.OptionIs(name[:min(len(name), len(adminPrefix))], adminPrefix) ||
		command.OptionIs(name, "sentinel") || command.OptionIs(name, attackVerb) || command.OptionIs(name, attackHeader)
}

// awaitsCatalog pauses a request and returns true while the command catalog is being fetched from the masters.
func (l *loop) awaitsCatalog(s *session) bool {
	const step = "COMMAND"
	if s.login.user == userNone || s.hasDone(step) || l.r.commands.Fresh(l.table) {
		return false
	}
	resume := s.awaitStep(step)
	l.r.spawn(func(ctx context.Context) {
		l.r.Commands(ctx)
		l.post(resume)
	})
	return true
}

// dispatchOther handles CODIS.* and unknown commands, which are not in the command table.
func (s *session) dispatchOther(args [][]byte) {
	name := bytes.ToLower(args[0])
	switch {
	case string(name) == attackVerb || string(name) == attackHeader:
		s.l.warn("possible cross-protocol attack: received an HTTP request on the client port, connection closed", "client", s.addr)
		s.abort()
	case string(name) == "proxy" && s.used.Requests == 0 && len(args) > 1 && (bytes.HasPrefix(args[1], []byte("TCP")) || string(args[1]) == "UNKNOWN"):
		s.l.warn("client closed: PROXY protocol header from an address that --proxy-protocol-from does not list", "client", s.addr)
		s.respond(nil, command.AppendUnknown(nil, args))
		s.close() // the client would take this reply for that to its first request
	case string(name) == peerCommand: // a joining node has the cluster secret but no password
		s.admin(args)
	case s.unconfirmed() && bytes.HasPrefix(name, []byte(adminPrefix)):
		s.respond(&codisCommand, []byte(unconfirmedText))
	case s.login.user != userNone && bytes.HasPrefix(name, []byte(adminPrefix)):
		s.admin(args)
	case !s.allowed(nil):
	case s.discovery.port == sentinelPort && string(name) == "sentinel":
		s.discovery.sentinel(s, args)
	default:
		s.respond(nil, command.AppendUnknown(nil, args))
	}
}

// codisCommand stands for all CODIS.* commands in the metrics.
var codisCommand = command.Command{Family: command.FamilyCodis}

// admin runs a CODIS.* command on a goroutine.
func (s *session) admin(args [][]byte) {
	own, r, who := cloneArgs(args), s.l.r, s.login.asCaller(s)
	was := s.operator.Swap(who.Role >= acl.RoleOperate)
	s.inBackground(&codisCommand, func(ctx context.Context) []byte {
		reply := r.operate(ctx, who, own)
		if resp.IsError(reply) && !was {
			s.operator.Store(false)
		}
		return reply
	})
}

// operate runs an admin command. It returns only after all loops have adopted the resulting state.
func (r *Router) operate(ctx context.Context, who acl.Caller, args [][]byte) []byte {
	defer r.adoptNewest(ctx)
	return r.admin.ServeAs(ctx, who, args)
}

// adoptNewest returns once all loops have adopted the node's newest state.
func (r *Router) adoptNewest(ctx context.Context) {
	if r.cfg.State == nil {
		return
	}
	newest := r.cfg.State()
	r.mu.Lock()
	behind := r.state.Epoch < newest.Epoch
	r.mu.Unlock()
	if behind {
		r.SetState(newest)
	}
	_ = r.eachLoop(ctx, func(*loop) {})
}

// startWork starts the session's background command once all earlier requests have completed.
func (s *session) startWork() {
	if start := s.work; start != nil && s.pending == 1 {
		s.work = nil
		start()
	}
}

func cloneArgs(args [][]byte) [][]byte {
	own := make([][]byte, len(args))
	for i, arg := range args {
		own[i] = bytes.Clone(arg)
	}
	return own
}

// route sends a command whose keys are all in one slot to that slot's group.
func (s *session) route(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	l := s.l
	if cmd.Key != 0 {
		l.keys = append(l.keys[:0], cmd.Key)
	} else {
		if cmd.Flags.Has(command.FlagScriptText) {
			l.scripts.evaluated.Add(&l.r.scripts, args[1])
		}
		var err error
		l.keys, err = cmd.AppendKeys(l.keys[:0], args)
		if err != nil {
			s.fail(cmd, err)
			return true
		}
	}
	if cmd.Flags.Has(command.FlagMayBlock) && command.BlockOption(args) > 0 {
		return s.l.blocker.block(s, cmd, args)
	}
	var slot int
	var script *affinity.Request
	if key := args[cmd.Key]; cmd.Key != 0 && cmd.Family != command.FamilyGeneric && !fence.IsReserved(key) {
		slot = l.table.Placement.Slot(s.db, key) // fast path; excludes the generic family, which has MOVE, DUMP and RESTORE
	} else if cmd.RunsScript() {
		script = &affinity.Request{DB: s.db, Cmd: cmd, Args: args, Keys: l.keys}
		var placed bool
		if slot, placed, taken = l.scriptGuard.place(s, script); !placed {
			return taken
		} else if slot == noSlot {
			return s.forwardAny(cmd, args, frame)
		}
	} else {
		var err error
		if r := (&affinity.Request{DB: s.db, Cmd: cmd, Args: args, Keys: l.keys}); !s.composes(r) && !s.looksMalformed(r) {
			slot, err = l.locator.admit(s, r)
		} else if slot, err = l.locator.locate(r); slot == everySlot && !l.table.OneGroup {
			return s.compose(cmd, args, frame)
		}
		switch {
		case err != nil:
			return s.failOrWait(cmd, err)
		case !s.permitted(cmd):
			return true
		case slot == noSlot:
			return s.forwardAny(cmd, args, frame)
		}
	}
	if r := l.table.Slots[slot]; r != nil {
		if l.hot.serves(s) && cmd.Flags.Has(command.FlagKeyOnly) && l.hot.read(s, cmd, args[cmd.Key], slot, frame) {
			return true
		}
		srv := l.servers[s.pick(r, cmd)]
		if srv.role == routing.RoleReplica && cmd.Flags.Has(command.FlagCheck) && len(cmd.Patterns(args)) > 0 {
			srv = l.servers[r.Master] // the query of forwardSort could not fall back with it
		}
		if s.awaitsMaster(srv) {
			return false
		}
		if script != nil {
			if srv.role != routing.RoleReplica {
				taken = l.scriptGuard.run(s, script, slot, srv, frame)
			} else {
				taken = s.runOnReplica(script, slot, srv, frame)
			}
			if !taken {
				l.nextReplica-- // retry on the same server, which is being prepared
			}
			return taken
		}
		s.forwardKeyed(cmd, args, slot, srv, frame)
		return true
	}
	if free, replied := s.awaitSlot(cmd, slot); !free {
		return replied
	}
	s.fail(cmd, l.noOwner(slot))
	return true
}

// forwardKeyed sends a command with keys to the server that it was routed to.
func (s *session) forwardKeyed(cmd *command.Command, args [][]byte, slot int, srv *server, frame []byte) {
	var keys []string
	if s.tracking != nil {
		keys = s.tracking.keysOf(cmd, args, s.l.keys)
	}
	if len(args) > 3 {
		cmd, frame = cmd.Adapt(args, frame)
	}
	var q *request
	if cmd.Flags.Has(command.FlagCursor) {
		q = s.scanKey(cmd, args, slot, srv)
	} else if cmd.Flags.Has(command.FlagCheck) {
		q = s.forwardSort(cmd, args, slot, srv, frame)
	} else {
		q = s.forward(cmd, srv, slot, frame)
	}
	if srv.role == routing.RoleReplica && q != nil {
		s.allowFallback(q, fallbackResend, s.l.pool.Append(nil, frame))
		for _, i := range s.l.keys {
			s.noteReplicaRead(args[i])
		}
	}
	if keys != nil && q != nil {
		s.l.tracker.track(s, q, srv, keys)
	}
	if cmd.Flags.Has(command.FlagLearned) && q != nil {
		if b, err := s.connection(srv, cmd); err == nil {
			s.l.keySampler.sampleModule(s, b, &affinity.Request{DB: s.db, Cmd: cmd, Args: args, Keys: s.l.keys})
		}
	}
}

// permitted reports whether the settings enable a command, and replies with an error if not.
func (s *session) permitted(cmd *command.Command) bool {
	refusal := s.l.table.Limits.DisabledError(cmd)
	if refusal != "" {
		s.respond(cmd, []byte(refusal))
	}
	return refusal == ""
}

// pick returns the index of the server for a command: the master, or for reads the server selected by read-from or READONLY.
func (s *session) pick(r *routing.Route, cmd *command.Command) int {
	want := s.readFrom
	if want == routing.ReadDefault {
		want = s.l.table.ReadFrom
	}
	if want == routing.ReadMaster || cmd.Flags&(command.FlagReadonly|command.FlagMaster) != command.FlagReadonly || s.tracking.broadcasts() {
		return r.Master
	}
	if s.txn.watching() || s.hasDone(stepFallback) { // WATCH would not detect that a value from a replica was already out of date
		return r.Master
	}
	members := r.Replicas
	if want == routing.ReadNearest {
		members = r.Nearest
	}
	if len(members) == 0 {
		return r.Master
	}
	s.l.nextReplica++
	if picked := members[s.l.nextReplica%uint64(len(members))]; !s.l.servers[picked].isDown() {
		return picked
	}
	return r.Master
}

// noSlot is for commands that have no key.
const noSlot = affinity.NoSlot

// forwardAny sends a command that any master can serve.
func (s *session) forwardAny(cmd *command.Command, args [][]byte, frame []byte) (taken bool) {
	srv, taken := s.anyMaster(cmd)
	if srv != nil {
		if cmd.RunsScript() {
			return s.l.scriptGuard.run(s, &affinity.Request{DB: s.db, Cmd: cmd, Args: args}, noSlot, srv, frame)
		}
		s.forward(cmd, srv, noSlot, frame)
		return true
	}
	return taken
}

// noOwner returns the error for a slot without a group.
func (l *loop) noOwner(slot int) error {
	if l.table.Epoch == 0 {
		return errNoTable
	}
	return fmt.Errorf("CLUSTERDOWN slot %d is not assigned to a group: see CODIS.SLOTS and CODIS.ASSIGN", slot)
}

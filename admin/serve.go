package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/colocate"
	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp"
)

// forwardGrace extends a follower's timeout beyond the leader's, so that the caller gets the leader's error instead of a timeout.
const forwardGrace = 3 * time.Second

// leaderQueryTimeout limits a query to the leader for which this node has a local fallback.
const leaderQueryTimeout = 2 * time.Second

// jsonName is the command prefix that requests a JSON reply.
const jsonName = "CODIS.JSON"

// ServeRESP runs a CODIS.* command and returns the encoded reply. caller identifies the client in the change history. A follower
// forwards changes to the leader once. ServeRESP blocks until the reply is ready or ctx is done.
func (o *Ops) ServeRESP(ctx context.Context, caller string, args [][]byte) []byte {
	return o.serve(ctx, o.via(caller), args)
}

// ServeAs is like ServeRESP, but enforces the caller's role.
func (o *Ops) ServeAs(ctx context.Context, who acl.Caller, args [][]byte) []byte {
	return o.serve(ctx, o.as(who), args)
}

// ServeForwarded runs a command that another node forwarded to the leader. It returns an array of the current epoch and the encoded
// reply, so that the other node can wait for that epoch before it replies to its client.
func (o *Ops) ServeForwarded(ctx context.Context, caller string, args [][]byte) []byte {
	who := newCaller(caller)
	who.forwarded = true
	var reply []byte
	if len(args) == 2 && string(args[0]) == colocate.DemandCommand {
		reply = o.colocation.ServeForwarded(ctx, args[1])
	} else {
		reply = o.serve(ctx, who, args)
	}
	out := resp.AppendInt(resp.AppendArray(nil, 2), int64(o.cfg.Store.State().Epoch))
	return resp.AppendBulk(out, reply)
}

// JSON is like ServeAs, but returns the result as JSON. Errors are always of type *topology.Error.
func (o *Ops) JSON(ctx context.Context, who acl.Caller, command ...string) (json.RawMessage, error) {
	args := [][]byte{[]byte(jsonName)}
	for _, arg := range command {
		args = append(args, []byte(arg))
	}
	reply, err := o.run(ctx, o.as(who), args)
	if err != nil {
		return nil, codedError(err)
	}
	r, _, err := resp.ParseReply(reply)
	if err != nil {
		return nil, codedError(err)
	}
	return r.Str, nil
}

// via returns a Caller whose name records that the client is connected to this node.
func (o *Ops) via(caller string) Caller { return newCaller(caller + viaNode + o.cfg.Store.Status().ID) }

const viaNode = " via "

// uses reports whether the caller is connected to the given node.
func (c Caller) uses(node string) bool { return strings.HasSuffix(c.Name, viaNode+node) }

func (o *Ops) as(who acl.Caller) Caller {
	c := o.via(who.Name)
	c.role, c.user = who.Role, who.User
	return c
}

// serve runs a command and encodes its result or error. For a forwarded CODIS.JSON, an error is encoded as an array of code,
// message and hint, so that the forwarding node can return it as structured JSON.
func (o *Ops) serve(ctx context.Context, who Caller, args [][]byte) []byte {
	var reply []byte
	who, args, err := o.recheck(who, args)
	if err == nil {
		reply, err = o.run(ctx, who, args)
	}
	if err == nil {
		return reply
	}
	refusal := codedError(err)
	if who.forwarded && wantsJSON(args) {
		return operation.AppendReply(nil, []string{string(refusal.Code), refusal.Message, refusal.Hint})
	}
	return resp.AppendError(nil, refusal.Error())
}

func wantsJSON(args [][]byte) bool {
	return len(args) > 0 && strings.EqualFold(string(args[0]), jsonName)
}

// run executes a command locally or forwards it to the leader.
func (o *Ops) run(ctx context.Context, who Caller, args [][]byte) ([]byte, error) {
	argv := make([]string, len(args))
	for i, arg := range args {
		argv[i] = string(arg)
	}
	asJSON := wantsJSON(args)
	if asJSON && len(argv) > 1 {
		if argv = argv[1:]; strings.EqualFold(argv[0], jsonName) {
			return nil, operation.BadArg("%s cannot be nested", jsonName)
		}
	}
	op, argv, err := Find(o.operations, argv)
	if who.role == acl.RoleNone {
		return nil, operation.Refuse(CodeNoPerm, "an admin can grant one: CODIS.USER SET <name> role:read", "this user has no role in the cluster")
	}
	if err != nil {
		return nil, err
	}
	if who.role < op.Role() {
		return nil, operation.Refuse(CodeNoPerm, "run AUTH user <password> as admin or a user with this role; on the command line, use --user and CODIS_PASSWORD",
			"%s requires the role %s, but this client has the role %s", op.Words(), op.Role(), who.role)
	}
	// Parse the arguments locally, so that only valid commands are forwarded.
	request, err := op.Read(argv)
	if err != nil {
		return nil, err
	}
	timeout := [...]time.Duration{TakesNodes: o.cfg.Timeout, TakesServers: o.cfg.AttachTimeout, TakesKeys: o.cfg.ScanTimeout}[op.Takes]
	local, _ := request.(interface{ leaderless() bool })
	switch successor := o.cfg.Store.State().Sites.Successor; {
	case local != nil && local.leaderless():
	case op.Do.Change && successor != nil:
		return nil, operation.Refuse(topology.CodeBusy, "use a node of that site; CODIS.INFO has details", "another site has taken over and promoted %s", successor.Server)
	case op.Leader && !who.user.MayReadAll() && o.cfg.Store.State().Format < 7: // the leader would not redact its reply
	case op.Leader:
		if reply, ok := o.queryLeader(ctx, who, args); ok {
			return reply, nil
		}
	case !op.Do.Change || o.cfg.Store.IsLeader():
	case who.forwarded:
		return nil, operation.Refuse(CodeNoLeader, "try again", "node %s is no longer the leader", o.cfg.Store.Status().ID)
	default:
		if r, ok := request.(RuleAdd); ok && !r.rule().HasSlot() { // an earlier leader would take the new keywords for prefixes
			if err := o.cfg.Store.State().Admit(topology.Command{Body: topology.RuleAdd{Rule: r.rule()}}); err != nil {
				return nil, err
			}
		}
		return o.forward(ctx, who, timeout+forwardGrace, args)
	}
	if who.user != nil && !who.forwarded && op.Role() == acl.RoleAdmin && o.cfg.Store.Status().LeaseLeft <= 0 {
		return nil, operation.Refuse(CodeNoPerm, "log in with this node's admin password", "this node has no lease, so user %s may have been deleted or changed", who.user.Name)
	}
	if op.Do.Change || op.Takes != TakesNodes { // other reads are fast, or have their own timeout
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if op.AwaitsRules && (local == nil || !local.leaderless()) {
		resume := sync.OnceFunc(o.colocation.Suspend(ctx))
		defer resume()
		if r, ok := request.(interface{ dry() bool }); ok && r.dry() {
			resume()
		}
	}
	before := o.cfg.Store.State().Epoch
	result, err := op.Do.Run(ctx, o, who, request)
	if op.Do.Change {
		o.logChange(op, who, request, before, err)
	}
	reader := redactor{user: who.user, args: argv, rules: o.cfg.Store.State().Rules}
	if result, err = reader.apply(op, result, err); err != nil {
		return nil, err
	}
	if !asJSON {
		return operation.AppendReply(nil, result), nil
	}
	text, err := json.Marshal(result)
	return resp.AppendBulk(nil, text), err
}

// logChange logs a command's effects using its history entries, which contain no secrets. Some commands add no entry, and dry runs
// are not logged.
func (o *Ops) logChange(op *Operation, who Caller, request any, before uint64, err error) {
	log := o.log.With("command", op.Words(), "caller", who.Name)
	if err != nil {
		log.Warn("change refused", "error", err)
		return
	}
	if r, ok := request.(interface{ dry() bool }); ok && r.dry() {
		return
	}
	var what []string
	state := o.cfg.Store.State()
	for _, change := range state.News() {
		if change.Epoch > before && change.Who == who.Name {
			what = append(what, change.What)
		}
	}
	if len(what) == 0 {
		log.Info("command completed")
		return
	}
	const shown = 5 // an import can add hundreds of entries
	text := strings.Join(what[:min(shown, len(what))], "; ")
	if len(what) > shown {
		text += fmt.Sprintf("; and %d more", len(what)-shown)
	}
	log.Info("change applied", "what", text, "epoch", state.Epoch)
}

// queryLeader runs a read-only command on the leader. It returns false if the leader is unreachable or replies with an error, or if
// this node is the leader.
func (o *Ops) queryLeader(ctx context.Context, who Caller, args [][]byte) ([]byte, bool) {
	status := o.cfg.Store.Status()
	if who.forwarded || status.LeaderID == "" || status.LeaderID == status.ID {
		return nil, false
	}
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	raw, err := o.cfg.Store.ForwardAdmin(ctx, who.Name, o.withUser(who, args))
	if err != nil {
		return nil, false
	}
	_, reply, err := unwrap(raw)
	return reply, err == nil && !resp.IsError(reply) && (!wantsJSON(args) || errorInJSONReply(reply) == nil)
}

// queryLeaderJSON runs a read-only command on the leader and decodes its JSON result. It reports whether it succeeded.
func (o *Ops) queryLeaderJSON(ctx context.Context, who Caller, command string, into any) bool {
	reply, ok := o.queryLeader(ctx, who, [][]byte{[]byte(jsonName), []byte(command)})
	if !ok {
		return false
	}
	r, _, err := resp.ParseReply(reply)
	return err == nil && json.Unmarshal(r.Str, into) == nil
}

// forward sends a command to the leader. It returns only after this node has applied the change, which gives the client
// read-your-writes consistency.
func (o *Ops) forward(ctx context.Context, who Caller, timeout time.Duration, args [][]byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	raw, err := o.cfg.Store.ForwardAdmin(ctx, who.Name, o.withUser(who, args))
	switch {
	case errors.Is(err, raftstore.ErrNoLeader):
		status, state := o.cfg.Store.Status(), o.cfg.Store.State()
		hint := warning.LeaderHint(status)
		if site := state.Sites.Standby; site != "" && state.Nodes[status.ID].Site == site {
			hint = fmt.Sprintf("restore the link to site %s; if that site is lost, CODIS.SITE PROMOTE %s FORCE DRYRUN shows what a takeover would lose", state.Sites.Primary, site)
		}
		return nil, operation.Refuse(CodeNoLeader, hint, "there is no leader, so the cluster cannot accept changes")
	case errors.Is(err, raftstore.ErrRemoved): // a removed node serves briefly before it stops
		return nil, operation.Refuse(CodeNoLeader, "use another node", "%v, so it cannot accept changes", err)
	case err != nil:
		return nil, operation.Refuse(CodeUnknown, "the change may have been applied; check CODIS.HISTORY before retrying",
			"no reply from the leader: %v", err)
	}
	epoch, reply, err := unwrap(raw)
	if err != nil {
		return nil, operation.Refuse(CodeUnknown, "check CODIS.HISTORY before retrying", "invalid reply from the leader: %v", err)
	}
	if err := o.cfg.Store.WaitEpoch(ctx, epoch); err != nil {
		// The change is committed; only this node is lagging.
		o.log.Warn("a forwarded change is not yet applied locally", "epoch", epoch, "error", err)
	}
	if unknownCommand.Match(reply) { // this node has parsed the command
		return nil, operation.Refuse(topology.CodeUpgrade, "finish the upgrade", "the leader runs an earlier version, which lacks this command")
	}
	if wantsJSON(args) {
		if err := errorInJSONReply(reply); err != nil {
			return nil, err
		}
	}
	return reply, nil
}

// unknownCommand matches the plain and the JSON form of the error from Find.
var unknownCommand = regexp.MustCompile(`^(-ERR |\*3\r\n\$3\r\nERR\r\n\$\d+\r\n)unknown (CODIS command|subcommand) `)

// unwrap decodes the output of ServeForwarded.
func unwrap(raw []byte) (epoch uint64, reply []byte, err error) {
	r, n, err := resp.ParseReply(raw)
	switch {
	case err != nil:
		return 0, nil, err
	case n != len(raw) || len(r.Array) != 2 || r.Array[0].Kind != resp.KindInteger || r.Array[1].Kind != resp.KindBulk:
		return 0, nil, fmt.Errorf("%d bytes in an unexpected format", len(raw))
	}
	return uint64(r.Array[0].Int), r.Array[1].Str, nil
}

// errorInJSONReply returns the error encoded in the leader's reply to CODIS.JSON, or nil if the command succeeded.
func errorInJSONReply(reply []byte) error {
	r, _, err := resp.ParseReply(reply)
	switch {
	case err != nil:
		return err
	case r.Kind == resp.KindBulk:
		return nil
	case len(r.Array) == 3:
		return &topology.Error{Code: topology.Code(r.Array[0].Text()), Message: r.Array[1].Text(), Hint: r.Array[2].Text()}
	default:
		return operation.Refuse("ERR", "finish the upgrade", "the leader does not support this command: %s", r.Text())
	}
}

// codedError converts any error into a *topology.Error.
func codedError(err error) *topology.Error {
	var refusal *topology.Error
	switch {
	case errors.As(err, &refusal):
		wrapped := *refusal // copy it, to add the text of the wrapping errors
		wrapped.Message = strings.Replace(err.Error(), refusal.Error(), refusal.Message, 1)
		return &wrapped
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, raftstore.ErrNoLeader), errors.Is(err, raftstore.ErrUnconfirmed):
		return &topology.Error{Code: CodeUnknown, Message: err.Error(), Hint: "the change may still be applied; check CODIS.HISTORY before retrying"}
	default:
		return &topology.Error{Code: "ERR", Message: err.Error()}
	}
}

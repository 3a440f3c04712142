package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp"
)

// forwardGrace is how much longer a node waits for the leader's answer than the leader
// may take, so that the caller sees the leader's own error and not a timeout.
const forwardGrace = 3 * time.Second

// leaderLook bounds a question to the leader that this node can also answer itself, but
// less well.
const leaderLook = 2 * time.Second

// jsonName is the command that asks for the answer of the command behind it as JSON.
const jsonName = "CODIS.JSON"

// ServeRESP runs one CODIS.* command and returns the whole reply. caller is who asks, for
// the history. If this node does not lead, it passes a change on to the leader, once.
// ServeRESP blocks until the reply is there or ctx ends.
func (o *Ops) ServeRESP(ctx context.Context, caller string, args [][]byte) []byte {
	return o.serve(ctx, o.via(caller), args)
}

// ServeAs is ServeRESP for a caller who may not do everything.
func (o *Ops) ServeAs(ctx context.Context, who acl.Caller, args [][]byte) []byte {
	return o.serve(ctx, o.as(who), args)
}

// ServeForwarded runs a command that another node passed on to this one, the
// leader. It returns an array of the table's epoch and the reply in a bulk, so
// that the other node can wait for the change before it answers its client.
func (o *Ops) ServeForwarded(ctx context.Context, caller string, args [][]byte) []byte {
	who := newCaller(caller)
	who.forwarded = true
	reply := o.serve(ctx, who, args)
	out := resp.AppendInt(resp.AppendArray(nil, 2), int64(o.cfg.Store.State().Epoch))
	return resp.AppendBulk(out, reply)
}

// JSON runs one CODIS.* command as ServeAs does, also when another node leads, and
// returns its answer as JSON. Its error is always a *topology.Error.
func (o *Ops) JSON(ctx context.Context, who acl.Caller, words ...string) (json.RawMessage, error) {
	args := [][]byte{[]byte(jsonName)}
	for _, word := range words {
		args = append(args, []byte(word))
	}
	reply, err := o.run(ctx, o.as(who), args)
	if err != nil {
		return nil, refusalOf(err)
	}
	r, _, err := resp.ParseReply(reply)
	if err != nil {
		return nil, refusalOf(err)
	}
	return r.Str, nil
}

// via names who asks this node.
func (o *Ops) via(caller string) Caller { return newCaller(caller + viaNode + o.cfg.Store.Status().ID) }

const viaNode = " via "

// uses says whether the caller is a client of a node.
func (c Caller) uses(node string) bool { return strings.HasSuffix(c.Name, viaNode+node) }

func (o *Ops) as(who acl.Caller) Caller {
	c := o.via(who.Name)
	c.role, c.user = who.Role, who.User
	return c
}

// serve returns the reply to a command, also for an error. A node that has forwarded a
// CODIS.JSON gets the code, message and hint of an error as separate texts, so that it can
// give them to programs as JSON.
func (o *Ops) serve(ctx context.Context, who Caller, args [][]byte) []byte {
	var reply []byte
	who, args, err := o.recheck(who, args)
	if err == nil {
		reply, err = o.run(ctx, who, args)
	}
	if err == nil {
		return reply
	}
	refusal := refusalOf(err)
	if who.forwarded && asksJSON(args) {
		return operation.AppendReply(nil, []string{string(refusal.Code), refusal.Message, refusal.Hint})
	}
	return resp.AppendError(nil, refusal.Error())
}

func asksJSON(args [][]byte) bool {
	return len(args) > 0 && strings.EqualFold(string(args[0]), jsonName)
}

// run carries out a command, here or at the leader.
func (o *Ops) run(ctx context.Context, who Caller, args [][]byte) ([]byte, error) {
	words := make([]string, len(args))
	for i, arg := range args {
		words[i] = string(arg)
	}
	asJSON := asksJSON(args)
	if asJSON && len(words) > 1 {
		if words = words[1:]; strings.EqualFold(words[0], jsonName) {
			return nil, operation.BadArg("%s cannot be nested", jsonName)
		}
	}
	op, words, err := Find(o.operations, words)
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
	// Mistakes in the words are answered here; only what can work goes to the leader.
	request, err := op.Read(words)
	if err != nil {
		return nil, err
	}
	timeout := [...]time.Duration{TakesNodes: o.cfg.Timeout, TakesServers: o.cfg.AttachTimeout, TakesKeys: o.cfg.ScanTimeout}[op.Takes]
	switch {
	case op.Leader && !who.user.MayReadAll() && o.cfg.Store.State().Format < 7: // the leader would not redact its reply
	case op.Leader:
		if reply, ok := o.askLeader(ctx, who, args); ok {
			return reply, nil
		}
	case !op.Do.Change || o.cfg.Store.IsLeader():
	case who.forwarded:
		return nil, operation.Refuse(CodeNoLeader, "try again", "node %s is no longer the leader", o.cfg.Store.Status().ID)
	default:
		return o.forward(ctx, who, timeout+forwardGrace, args)
	}
	if op.Do.Change || op.Takes != TakesNodes { // other reads are quick, or have a limit of their own
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	before := o.cfg.Store.State().Epoch
	answer, err := op.Do.Run(ctx, o, who, request)
	if op.Do.Change {
		o.logChange(op, who, request, before, err)
	}
	reader := redactor{user: who.user, args: words, rules: o.cfg.Store.State().Rules}
	if answer, err = reader.apply(op, answer, err); err != nil {
		return nil, err
	}
	if !asJSON {
		return operation.AppendReply(nil, answer), nil
	}
	text, err := json.Marshal(answer)
	return resp.AppendBulk(nil, text), err
}

// logChange logs what a command has changed, in the words of the history, which holds no
// secrets. Some commands change nothing in the table, and a dry run nothing at all.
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
	const shown = 5 // an import changes hundreds of things
	text := strings.Join(what[:min(shown, len(what))], "; ")
	if len(what) > shown {
		text += fmt.Sprintf("; and %d more", len(what)-shown)
	}
	log.Info("change applied", "what", text, "epoch", state.Epoch)
}

// askLeader has the leader answer a command that changes nothing. It returns false when
// the leader gave no answer or an error, and when this node leads.
func (o *Ops) askLeader(ctx context.Context, who Caller, args [][]byte) ([]byte, bool) {
	status := o.cfg.Store.Status()
	if who.forwarded || status.LeaderID == "" || status.LeaderID == status.ID {
		return nil, false
	}
	ctx, cancel := context.WithTimeout(ctx, leaderLook)
	defer cancel()
	raw, err := o.cfg.Store.ForwardAdmin(ctx, who.Name, o.withUser(who, args))
	if err != nil {
		return nil, false
	}
	_, reply, err := unwrap(raw)
	return reply, err == nil && !resp.IsError(reply) && (!asksJSON(args) || refusalIn(reply) == nil)
}

// learn asks the leader for the answer of a command that changes nothing.
func (o *Ops) learn(ctx context.Context, who Caller, command string, into any) bool {
	reply, ok := o.askLeader(ctx, who, [][]byte{[]byte(jsonName), []byte(command)})
	if !ok {
		return false
	}
	r, _, err := resp.ParseReply(reply)
	return err == nil && json.Unmarshal(r.Str, into) == nil
}

// forward passes the whole command on to the leader. It answers only when this node's own
// table has the change, so that the client reads its own write here.
func (o *Ops) forward(ctx context.Context, who Caller, timeout time.Duration, args [][]byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	raw, err := o.cfg.Store.ForwardAdmin(ctx, who.Name, o.withUser(who, args))
	switch {
	case errors.Is(err, raftstore.ErrNoLeader):
		return nil, operation.Refuse(CodeNoLeader, warning.LeaderHint(o.cfg.Store.Status()), "there is no leader, so the cluster cannot accept changes")
	case errors.Is(err, raftstore.ErrRemoved): // it answers for a moment longer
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
		// The change is made all the same; only this node's table is behind.
		o.log.Warn("a forwarded change is not yet applied locally", "epoch", epoch, "error", err)
	}
	if asksJSON(args) {
		if err := refusalIn(reply); err != nil {
			return nil, err
		}
	}
	return reply, nil
}

// unwrap reads what ServeForwarded wrote.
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

// refusalIn returns the refusal in the leader's reply to CODIS.JSON, or nil when the
// reply is an answer.
func refusalIn(reply []byte) error {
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

// refusalOf gives every error a code.
func refusalOf(err error) *topology.Error {
	var refusal *topology.Error
	switch {
	case errors.As(err, &refusal):
		told := *refusal // with the text that wraps it
		told.Message = strings.Replace(err.Error(), refusal.Error(), refusal.Message, 1)
		return &told
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, raftstore.ErrNoLeader), errors.Is(err, raftstore.ErrUnconfirmed):
		return &topology.Error{Code: CodeUnknown, Message: err.Error(), Hint: "the change may still be applied; check CODIS.HISTORY before retrying"}
	default:
		return &topology.Error{Code: "ERR", Message: err.Error()}
	}
}

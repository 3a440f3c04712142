package admin

import (
	"context"

	"codis/admin/internal/operation"
	"codis/raftstore/lease"
	"codis/raftstore/topology"
	"codis/router/acl"
)

func userOperations() []Operation {
	return []Operation{{
		Name: "CODIS.USERS", HTTP: "users GET /users", Admin: true, Do: operation.Read((*Ops).users),
		Help:     "List the cluster's users",
		About:    "Passwords are shown as SHA-256 hashes. The built-in users default and admin get their passwords from node flags.",
		Examples: []string{"codis users"},
	}, {
		Name: "CODIS.USER", Sub: "SET", HTTP: "setUser POST /users", Admin: true, Do: operation.Change((*Ops).userSet),
		Help:     "Create or modify a user, like ACL SETUSER",
		About:    "Rules are Redis ACL rules, plus role:none, role:read, role:operate or role:admin for cluster administration. They are added to the user's existing rules. In the CLI, put -- after the flags and before any rule that starts with a hyphen.",
		Examples: []string{"codis user set shop -- on '>password' '~shop:*' +@all -@dangerous", "codis user set ann on '>password' role:operate"},
	}, {
		Name: "CODIS.USER", Sub: "DELETE", HTTP: "deleteUser DELETE /users/{name}", Admin: true, Do: operation.Change((*Ops).userDelete),
		Help:     "Delete a user and close its connections",
		Examples: []string{"codis user delete shop"},
	}}
}

// User is an ACL user of the cluster.
type User struct {
	Name  string `json:"name"`
	Role  string `json:"role" enum:"none,read,operate,admin" doc:"Cluster administration role"`
	Rules string `json:"rules" doc:"Data permissions, as in ACL LIST"`
}

func (o *Ops) users(context.Context, Caller, none) (List[User], error) {
	texts := o.cfg.Store.State().Users
	var list List[User]
	for _, name := range sortedKeys(texts) {
		row := User{Name: name, Rules: texts[name]}
		if user, err := acl.Parse(name, texts[name]); err == nil { // parsing can fail for rules written by another version
			row.Role = user.Role.String()
		}
		list = append(list, row)
	}
	return list, nil
}

// User returns the named user, or nil if it does not exist or its rules cannot be parsed.
func (o *Ops) User(name string) *acl.User {
	text, ok := o.cfg.Store.State().Users[name]
	if !ok {
		return nil
	}
	user, err := acl.Parse(name, text)
	if err != nil {
		return nil
	}
	return user
}

type userSet struct {
	Name  string   `syntax:"name" json:"name" doc:"User"`
	Rules []string `syntax:"[rule ...]" json:"rules" doc:"ACL SETUSER rules and role:..."`
}

func (r userSet) Validate() error {
	if r.Name == "default" || r.Name == "admin" {
		return operation.BadArg("the password of user %s is set by a node flag", r.Name)
	}
	return nil
}

// userSet creates a user, or appends rules to an existing one.
func (o *Ops) userSet(ctx context.Context, who Caller, r userSet) (Notes, error) {
	was := o.cfg.Store.State().Users[r.Name]
	user, err := acl.Change(r.Name, was, r.Rules)
	if err != nil && o.cfg.Commands != nil {
		user, err = acl.ChangeWith(o.cfg.Commands(ctx), r.Name, was, r.Rules)
	}
	if err != nil {
		return Notes{}, operation.BadArg("%v", err)
	}
	confirms := len(r.Rules) == 0 && o.cfg.Store.State().Recovered.IsUndone(topology.UserPrefix+r.Name)
	if user.Text() == was && !confirms {
		return Notes{}, nil
	}
	return o.changeUser(ctx, who, topology.UserSet{Name: r.Name, Rules: user.Text(), Was: was, Extended: user.Extended()})
}

type userDelete struct {
	Name string `syntax:"name" json:"name" doc:"User"`
}

func (o *Ops) userDelete(ctx context.Context, who Caller, r userDelete) (Notes, error) {
	was, ok := o.cfg.Store.State().Users[r.Name]
	if !ok {
		return Notes{}, operation.BadArg("user %s does not exist", operation.Quote(r.Name))
	}
	return o.changeUser(ctx, who, topology.UserSet{Name: r.Name, Was: was})
}

// changeUser commits a change and waits at a barrier, so that every node with a lease has applied it.
func (o *Ops) changeUser(ctx context.Context, who Caller, change topology.UserSet) (Notes, error) {
	if err := o.propose(ctx, who, change); err != nil {
		return Notes{}, err
	}
	state := o.cfg.Store.State()
	times := lease.TimesOf(state)
	limit := times.Length * 3 / 2
	if state.Settings.Text("on-quorum-loss") == lease.ServeAlways { // an unreachable node blocks the barrier indefinitely
		limit = times.SilentAfter() + times.Renew
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(limit, o.cfg.Timeout))
	defer cancel()
	if _, err := o.cfg.Store.Barrier(ctx, state.Epoch); err != nil {
		o.log.Warn("a change to a user has not reached every node", "user", change.Name, "error", err)
		return Notes{Notes: []string{"the change is committed, but has not reached every node: " + err.Error()}}, nil
	}
	return Notes{}, nil
}

// asUser is a command prefix that carries the caller's name and acl.User.Credentials to the leader. Clients cannot send it.
const asUser = "CODIS.AS"

// withUser prefixes a command with asUser for forwarding. The prefix is omitted before state format 7, because older nodes do not
// support it.
func (o *Ops) withUser(who Caller, args [][]byte) [][]byte {
	if who.user == nil || o.cfg.Store.State().Format < 7 {
		return args
	}
	return append([][]byte{[]byte(asUser), []byte(who.user.Name), []byte(who.user.Credentials())}, args...)
}

// recheck strips the asUser prefix on the leader, and authorizes the caller again with the leader's copy of the user.
func (o *Ops) recheck(who Caller, args [][]byte) (Caller, [][]byte, error) {
	if !who.forwarded || len(args) < 3 || string(args[0]) != asUser {
		return who, args, nil
	}
	name := string(args[1])
	if who.user = o.User(name); who.user == nil || who.user.Credentials() != string(args[2]) {
		return who, args[3:], operation.Refuse(CodeNoPerm, "log in again", "user %s was deleted, or its passwords have changed", operation.Quote(name))
	}
	who.role = who.user.Role
	return who, args[3:], nil
}

package router

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"strconv"
	"sync/atomic"
	"time"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/internal/users"
	"codis/router/password"
	"codis/router/resp"
	"codis/router/usertext"
)

const (
	wrongPassText = "-WRONGPASS invalid username-password pair or user is disabled.\r\n"
	noPassText    = "-ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?\r\n"
)

// Passwords holds the node's passwords. See Config.Password and Config.AdminPassword.
type Passwords struct {
	Client, Admin string
	// OldClient and OldAdmin, if set, are accepted too, so that clients can change over gradually.
	OldClient, OldAdmin string
}

// passwordState holds the node's passwords, and tracks the use of the old ones.
type passwordState struct {
	atomic.Pointer[Passwords]
	client, admin password.Checker
	seed          maphash.Seed // for password.Fingerprint
}

// SetPasswords changes the passwords at run time. As in Redis, authenticated clients stay connected.
func (r *Router) SetPasswords(p Passwords) { r.passwords.Store(&p) }

// OldPasswordUsage returns the use of Passwords.OldClient and Passwords.OldAdmin on this node.
func (r *Router) OldPasswordUsage(ctx context.Context) (client, admin password.Usage, err error) {
	p := r.passwords.Load()
	client, admin = r.passwords.client.Usage(p.OldClient), r.passwords.admin.Usage(p.OldAdmin)
	oldClient, oldAdmin := password.Fingerprint(r.passwords.seed, p.OldClient), password.Fingerprint(r.passwords.seed, p.OldAdmin)
	var clients, admins atomic.Int64
	err = (&clientCommand{r: r}).each(ctx, func(s *session) {
		switch s.login {
		case login{user: userDefault, password: oldClient}:
			clients.Add(1)
		case login{user: userAdmin, password: oldAdmin}:
			admins.Add(1)
		}
	})
	client.Connections, admin.Connections = int(clients.Load()), int(admins.Load())
	return client, admin, err
}

// login is a session's identity and permissions.
type login struct {
	user     user
	password uint32    // the fingerprint of the node password that was given
	account  *acl.User // nil for the users configured by the node's flags
}

// user is the kind of user that a client has authenticated as.
type user uint8

const (
	userNone user = iota // not authenticated
	userDefault
	userAdmin // may change the cluster, see users.Admin
	userNamed // a cluster ACL user, see login.account
)

// auth handles AUTH [user] password for the default user, the admin user and the cluster's ACL users.
func (lg *login) auth(s *session, cmd *command.Command, args [][]byte) (taken bool) {
	user, given := "default", args[1]
	switch len(args) {
	case 2:
		if s.l.r.passwords.Load().Client == "" {
			s.respond(cmd, []byte(noPassText))
			return true
		}
	case 3:
		user, given = string(args[1]), args[2]
	default:
		s.respond(cmd, []byte(syntaxText))
		return true
	}
	if !s.l.canAuthenticate(user) {
		return s.withoutLease(cmd)
	}
	if refusal := lg.checkPassword(s, user, given); refusal != nil {
		s.respond(cmd, refusal)
		lg.delay(s)
		return true
	}
	s.respond(cmd, []byte(okText))
	return true
}

// checkPassword authenticates the session or returns an error reply. Passwords are compared in constant time.
func (lg *login) checkPassword(s *session, user string, given []byte) (refusal []byte) {
	if who := s.l.table.Users.ByName[user]; who != nil {
		if !who.Knows(given) {
			return []byte(wrongPassText)
		}
		lg.user, lg.account = userNamed, who
		s.limit()
		return nil
	}
	state := &s.l.r.passwords
	known, kind := state.Load(), userDefault
	switch {
	case user == users.Default && (known.Client == "" || state.client.Check(given, known.Client, known.OldClient, s.addr)):
	case user == users.Admin && state.admin.Check(given, known.Admin, known.OldAdmin, s.addr):
		kind = userAdmin
	default:
		return []byte(wrongPassText)
	}
	*lg = login{user: kind, password: password.Fingerprint(state.seed, string(given))}
	s.limit()
	return nil
}

// delay pauses the session after a wrong password. The delay grows with each failure from the same host.
func (lg *login) delay(s *session) {
	s.l.stats.Events[stats.DeniedAuth]++
	wait := s.l.r.failures.Next(s.addr, time.Now())
	s.throttle(pauseDelay)
	s.l.r.spawn(func(ctx context.Context) {
		if s.l.r.sleep(ctx, wait) {
			s.l.post(func() { s.unthrottle(pauseDelay) })
		}
	})
}

// reset restores the state of a new connection, including the need to authenticate (RESET).
func (s *session) reset() {
	s.txn.reset(s)
	s.l.tracker.disable(s)
	s.l.pubsub.leaveAll(s)
	s.sessionState = sessionState{}
	if s.l.r.passwords.Load().Client == "" {
		s.login.user = userDefault
	}
	s.name = ""
	s.limit()
}

// hello handles HELLO [2|3 [AUTH user password] [SETNAME name]].
func (s *session) hello(cmd *command.Command, args [][]byte) (taken bool) {
	rest, protocol := args[1:], s.protocol
	if len(rest) > 0 {
		version, err := strconv.Atoi(string(rest[0]))
		switch {
		case err != nil:
			s.respond(cmd, []byte("-ERR Protocol version is not an integer or out of range\r\n"))
			return true
		case version != 2 && version != 3 || version == 3 && !s.l.table.RESP3:
			s.respond(cmd, []byte("-NOPROTO unsupported protocol version\r\n"))
			return true
		}
		rest, protocol = rest[1:], resp.Protocol(version)
	}
	name := s.name
	for len(rest) > 0 {
		switch option := rest[0]; {
		case command.OptionIs(option, "AUTH") && len(rest) >= 3:
			if !s.l.canAuthenticate(string(rest[1])) {
				return s.withoutLease(cmd)
			}
			if refusal := s.login.checkPassword(s, string(rest[1]), rest[2]); refusal != nil {
				s.respond(cmd, refusal)
				s.login.delay(s)
				return true
			}
			rest = rest[3:]
		case command.OptionIs(option, "SETNAME") && len(rest) >= 2:
			if !validName(rest[1]) {
				s.respond(cmd, []byte(badNameText))
				return true
			}
			name = string(rest[1])
			rest = rest[2:]
		default:
			s.respond(cmd, resp.AppendError(nil, fmt.Sprintf("ERR Syntax error in HELLO option '%.64s'", option)))
			return true
		}
	}
	if s.login.user == userNone {
		s.respond(cmd, []byte("-NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time\r\n"))
		return true
	}
	if s.name, s.protocol = name, protocol; protocol != resp.RESP3 {
		s.l.tracker.disable(s)
	}
	s.respondAs(cmd, resp.Append(nil, resp.Map{
		"server", "redis", "version", s.l.r.table.Load().Version, "proto", max(int(protocol), 2), "id", s.id,
		"mode", s.discovery.port.mode(), "role", "master", "modules", resp.List{},
	}))
	return true
}

// mayUse reports whether the session's user may send a request, and replies with an error if not. As in Redis, a denied command
// fails the open transaction, and a denied EXEC discards it.
func (lg *login) mayUse(s *session, cmd *command.Command, args [][]byte) bool {
	if lg.account == nil || !cmd.CheckArity(len(args)) {
		return true
	}
	refusal := lg.refusal(s, cmd, args)
	if refusal != "" {
		s.respond(cmd, resp.AppendError(nil, s.txn.deny(s, cmd, refusal)))
	}
	return refusal == ""
}

// refusal counts a request that the session's user may not send, and returns its error. It returns "" for any other.
func (lg *login) refusal(s *session, cmd *command.Command, args [][]byte) string {
	switch lg.account.Check(cmd, args) {
	case acl.DeniedCommand:
		s.l.stats.Events[stats.DeniedCommand]++
		return fmt.Sprintf("NOPERM User %s has no permissions to run the '%s' command", lg.account.Name, cmd.Name)
	case acl.DeniedKey:
		s.l.stats.Events[stats.DeniedKey]++
		return "NOPERM No permissions to access a key"
	case acl.DeniedChannel:
		s.l.stats.Events[stats.DeniedChannel]++
		return "NOPERM No permissions to access a channel"
	}
	return ""
}

// redact returns an error's text without the key names that the user may not read. The advice in a CROSSSLOT error may name keys
// from other users' requests.
func (lg *login) redact(err error) string {
	if lg.account.MayReadAll() || errors.Is(err, errReserved) {
		return err.Error()
	}
	return usertext.Redact(err.Error(), lg.account.MayRead)
}

// allowed reports whether the session may run the command, and replies with an error if not.
func (s *session) allowed(cmd *command.Command) bool {
	switch {
	case s.login.user == userNone && (cmd == nil || !cmd.Flags.Has(command.FlagNoAuth)):
		s.respond(cmd, []byte(noAuthText))
	case s.reserved && (cmd == nil || !forOperators(cmd)) && !s.leaveReserve():
		s.refuse(cmd)
	case s.subs.active() && s.protocol != resp.RESP3 && cmd != nil && !cmd.Flags.Has(command.FlagWhileSubscribed):
		s.respond(cmd, resp.AppendError(nil, "ERR Can't execute '"+cmd.Name+"': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"))
	default:
		return true
	}
	return false
}

// caller returns the client's description in the cluster's change history. Any client can choose any name, so that comes last.
func (lg *login) caller(s *session) string {
	text := lg.name() + "@" + s.addr
	if lg.name() == users.Default && lg.role(s) == acl.RoleAdmin { // there is no other user to tell it from
		text = s.addr
	}
	if s.name != "" {
		text += fmt.Sprintf(" (calls itself %.24s)", s.name)
	}
	return text
}

// name returns the name of the session's user.
func (lg *login) name() string {
	switch {
	case lg.account != nil:
		return lg.account.Name
	case lg.user == userAdmin:
		return users.Admin
	}
	return users.Default
}

// role returns the session's administrative role.
func (lg *login) role(s *session) acl.Role {
	switch {
	case lg.account != nil:
		return lg.account.Role
	case lg.user == userAdmin || s.l.r.passwords.Load().Admin == "":
		return acl.RoleAdmin
	}
	return acl.RoleRead
}

// asCaller returns the identity passed to Admin.
func (lg *login) asCaller(s *session) acl.Caller {
	return acl.Caller{Name: lg.caller(s), Role: lg.role(s), User: lg.account}
}

// visibleUser returns the only user whose clients this session may list and kill, or "" if it is unrestricted.
func (lg *login) visibleUser(s *session) string {
	if lg.role(s) >= acl.RoleOperate {
		return ""
	}
	return lg.name()
}

// adoptUsers applies new ACL rules. As in Redis, it closes the sessions of deleted users and those subscribed to
// revoked channels.
func (l *loop) adoptUsers(before *routing.Users) {
	defer func() {
		for name := range before.ByName {
			if l.table.Users.ByName[name] == nil {
				delete(l.clients.Users, name)
				l.r.quotas.Forget(name)
			}
		}
	}()
	for _, s := range l.sessions {
		was := s.login.account
		if was == nil {
			continue
		}
		// Without a lease, the node may have missed the user's deletion and re-creation, or may have accepted a revoked password.
		if s.login.account = l.table.Users.ByName[was.Name]; s.login.account == nil || !l.leased() && s.login.account.Credentials() != was.Credentials() {
			s.login = login{}
			if s.isPausedFor(pauseBackground) { // a user that deletes itself still gets the reply
				s.close()
			} else {
				s.abort()
			}
		} else {
			for sub := range s.subs.set {
				if !s.login.account.MayHear([]byte(sub.name), sub.kind == toPattern) {
					s.abort()
					break
				}
			}
		}
		s.limit()
		if s.blocked != nil { // unblocking can send requests, so the loop must finish adopting the table first
			l.post(s.recheckBlocked)
		}
	}
}

// newestUsers returns the users of the latest table that has been posted to all loops.
func (r *Router) newestUsers() *routing.Users {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.table.Load().Users
}

// manageUsers handles the ACL commands that need the admin role.
func (lg *login) manageUsers(s *session, cmd *command.Command, args [][]byte) {
	switch r, who := s.l.r, lg.asCaller(s); {
	case who.Role < acl.RoleAdmin:
		s.fail(cmd, fmt.Errorf("NOPERM '%s' requires the role admin, but user %s has the role %s", cmd.Name, lg.name(), who.Role))
	case cmd.Name == "acl|setuser" || cmd.Name == "acl|deluser":
		args := cloneArgs(args[2:])
		s.inBackground(cmd, func(ctx context.Context) []byte {
			return users.Change(r.newestUsers(), cmd, args, func(args ...[]byte) []byte { return r.operate(ctx, who, args) })
		})
	default:
		own := r.passwords.Load()
		s.respondAs(cmd, users.NewList(s.l.table.Users, []string{own.Client, own.OldClient}, []string{own.Admin, own.OldAdmin}).Serve(cmd, args))
	}
}

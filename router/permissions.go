package router

import (
	"fmt"
	"math"

	"codis/router/acl"
	"codis/router/command"
	"codis/router/resp"
)

// mayUse reports whether the session's user may send a request, and answers it if not. As in
// Redis, a denied command fails the open transaction, and a denied EXEC discards it.
func (s *session) mayUse(cmd *command.Command, args [][]byte) bool {
	if s.who == nil || !cmd.CheckArity(len(args)) {
		return true
	}
	refusal := s.refusal(cmd, args)
	switch {
	case refusal == "":
		return true
	case s.tx == nil:
	case cmd.Policy == command.PolicyExec:
		s.endTransaction()
		refusal = "EXECABORT Transaction discarded because of: " + refusal
	default:
		s.tx.failed = true
	}
	s.answer(cmd, resp.AppendError(nil, refusal))
	return false
}

// refusal returns the error for a request that the session's user may not send, or "".
func (s *session) refusal(cmd *command.Command, args [][]byte) string {
	switch s.who.Check(cmd, args) {
	case acl.DeniedCommand:
		return fmt.Sprintf("NOPERM User %s has no permissions to run the '%s' command", s.who.Name, cmd.Name)
	case acl.DeniedKey:
		return "NOPERM No permissions to access a key"
	case acl.DeniedChannel:
		return "NOPERM No permissions to access a channel"
	}
	return ""
}

// recheckBlocked unblocks the session with an error if its user may no longer run the command.
func (s *session) recheckBlocked() {
	if w := s.blocked; w != nil && s.who != nil {
		if refusal := s.refusal(w.cmd, w.args); refusal != "" {
			w.end(resp.AppendError(nil, refusal))
		}
	}
}

// revokedText and revokedReasons make up Redis's error for a revoked command in a transaction.
const revokedText = "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. " +
	"This command is no longer allowed for the following reason: no permission to "

var revokedReasons = [...]string{
	acl.DeniedCommand: "execute the command or subcommand",
	acl.DeniedKey:     "touch the specified keys",
	acl.DeniedChannel: "access one of the channels used as arguments",
}

// recheckTransaction marks the queued commands that the session's user may no longer run. It
// also recomputes each command's database, since a revoked SELECT has no effect.
func (s *session) recheckTransaction() {
	tx := s.tx
	if tx == nil || s.who == nil || tx.user == s.who {
		return
	}
	tx.user, tx.db = s.who, s.db
	scanner := resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 20, MaxArgs: math.MaxInt}}
	for i := range tx.commands {
		if n, err := scanner.Next(tx.frame(i)); n == 0 || err != nil {
			tx.failed = true
			return
		}
		c, args := &tx.commands[i], scanner.Args()
		cmd := command.Lookup(args[0]).Resolve(args)
		c.denied = nil
		if verdict := s.who.Check(cmd, args); verdict != acl.Allowed {
			c.denied = resp.AppendError(nil, revokedText+revokedReasons[verdict])
		} else if cmd.Local == command.LocalSelect {
			if db, refusal := s.parseDB(args[1]); refusal == "" {
				tx.db = db
			}
		}
		c.db = tx.db
	}
}

package router

import (
	"fmt"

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

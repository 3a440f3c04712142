package router

import (
	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// offerScript loads a script into the server of a connection, in front of the request that
// uses it, if the server may lack it and this node knows it.
func (l *loop) offerScript(b *backend, sha []byte) {
	if b.scripts.Has(&l.r.scripts, sha) {
		return
	}
	if text := l.r.scripts.Text(string(sha)); text != nil {
		b.scripts.Add(&l.r.scripts, string(sha))
		b.sendOwn(string(resp.AppendCommandStrings(nil, "SCRIPT", "LOAD", string(text))))
	}
}

// shareScript remembers the script of a SCRIPT LOAD, or has all nodes forget theirs for a SCRIPT
// FLUSH. It also sends the command to the replicas, so that one that is promoted has the
// scripts of its master. Nobody waits for the replicas' replies. It returns false if the session
// has to wait for the other nodes first.
func (s *session) shareScript(cmd *command.Command, args [][]byte, frame []byte) (ready bool) {
	switch cmd.Name {
	case "script|load":
		s.l.r.scripts.AddLoaded(args[2])
	case "script|flush":
		if !s.haveAsked(questionForget) {
			s.askNodes(func([]byte) bool { return false }, func() { s.goOn(questionForget) }, questionForget)
			return false
		}
		s.l.r.scripts.Flush()
	default:
		return true
	}
	for _, srv := range s.l.servers {
		if srv.role != routing.RoleReplica {
			continue
		}
		if b, err := srv.ready(0); err == nil { // else it gets the scripts when a connection is made
			b.sendOwn(string(frame))
		}
	}
	return true
}

package router

import (
	"fmt"
	"slices"
	"strings"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const badNameText = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n"

// client handles the CLIENT subcommands.
func (s *session) client(cmd *command.Command, args [][]byte) {
	switch cmd.Local {
	case command.LocalClientID:
		s.respond(cmd, resp.AppendInt(nil, s.id))
	case command.LocalClientGetName:
		if s.name == "" {
			s.respondAs(cmd, resp.AppendNull(nil))
			return
		}
		s.respond(cmd, resp.AppendBulkString(nil, s.name))
	case command.LocalClientSetName:
		if !validName(args[2]) {
			s.respond(cmd, []byte(badNameText))
			return
		}
		s.name = string(args[2])
		s.respond(cmd, []byte(okText))
	case command.LocalClientSetInfo:
		s.respond(cmd, s.library.set(args[2], args[3]))
	case command.LocalClientInfo:
		s.respondAs(cmd, resp.AppendVerbatim(nil, s.describe()+"\n"))
	case command.LocalClientNoEvict, command.LocalClientNoTouch:
		on := command.OptionIs(args[2], "ON")
		if !on && !command.OptionIs(args[2], "OFF") {
			s.respond(cmd, []byte(syntaxText))
			return
		}
		// NO-EVICT and NO-TOUCH have no effect, because clients share server connections.
		if cmd.Local == command.LocalClientNoEvict {
			s.noEvict = on
		}
		s.respond(cmd, []byte(okText))
	case command.LocalClientTrackingInfo:
		s.respondAs(cmd, s.tracking.info())
	case command.LocalClientCaching:
		s.respond(cmd, s.tracking.setCaching(args[2]))
	case command.LocalClientGetRedir:
		s.respond(cmd, resp.AppendInt(nil, s.tracking.redirection()))
	case command.LocalClientReply:
		if reply := s.reply.set(args[2]); reply != "" {
			s.respond(cmd, []byte(reply))
		}
	case command.LocalClientList, command.LocalClientKill, command.LocalClientUnblock:
		s.runClientCommand(cmd, args)
	default:
		s.respond(cmd, command.AppendUnknown(nil, args))
	}
}

// validName reports whether a name has only printable characters and no spaces, as Redis requires.
func validName(name []byte) bool {
	return !slices.ContainsFunc(name, func(c byte) bool { return c < '!' || c > '~' })
}

// library holds the values of CLIENT SETINFO.
type library struct{ name, version string }

func (lib *library) set(attribute, value []byte) []byte {
	if !validName(value) {
		return resp.AppendError(nil, fmt.Sprintf("ERR %s cannot contain spaces, newlines or special characters.", strings.ToLower(string(attribute))))
	}
	switch {
	case command.OptionIs(attribute, "LIB-NAME"):
		lib.name = string(value)
	case command.OptionIs(attribute, "LIB-VER"):
		lib.version = string(value)
	default:
		return resp.AppendError(nil, fmt.Sprintf("ERR Unrecognized option '%.64s'", attribute))
	}
	return []byte(okText)
}

// set handles CLIENT REPLY and returns its reply, if it has one.
func (m *replyMode) set(mode []byte) (reply string) {
	switch {
	case command.OptionIs(mode, "ON"):
		*m = replyOn
		return okText
	case command.OptionIs(mode, "OFF"):
		*m = replyOff
	case !command.OptionIs(mode, "SKIP"):
		return syntaxText
	case *m != replyOff:
		*m = replySkipNext
	}
	return ""
}

// describe returns the session's line in CLIENT LIST, with Redis's field names.
func (s *session) describe() string {
	last := "NULL"
	if s.lastCommand != nil {
		last = s.lastCommand.Name
	}
	flags := "N"
	if s.readFrom == routing.ReadReplica || s.readFrom == routing.ReadNearest {
		flags = "r"
	}
	if s.subs.active() {
		flags = "P"
	}
	if s.monitor != nil {
		flags = "O"
	}
	if s.blocked != nil || s.writes.waiting != nil {
		flags = "b"
	}
	if s.tracking != nil {
		flags = strings.TrimPrefix(flags, "N") + "t"
	}
	if s.tracking.broadcasts() {
		flags += "B"
	}
	if s.noEvict {
		flags += "e"
	}
	io := s.io()
	queued, watched := s.txn.counts()
	if s.txn.active() {
		flags = strings.TrimPrefix(flags, "N") + "x"
	}
	const second = 1e9
	return fmt.Sprintf("id=%d addr=%s laddr=%s fd=%d name=%s age=%d idle=%d flags=%s db=%d sub=%d psub=%d ssub=%d multi=%d watch=%d "+
		"qbuf=%d qbuf-free=%d argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=%d oll=%d omem=%d tot-mem=%d events=r cmd=%s user=%s redir=%d resp=%d lib-name=%s lib-ver=%s "+
		"tot-net-in=%d tot-net-out=%d tot-cmds=%d",
		s.id, s.addr, s.localAddr, io.fd, s.name, (s.l.now-s.created)/second, (s.l.now-s.active)/second, flags, s.db, s.subs.counts[toChannel], s.subs.counts[toPattern], s.subs.counts[toShard], queued, watched,
		io.input, io.inputFree, io.output, s.pending, io.queued, io.total, last, s.login.name(), s.tracking.redirection(), max(s.protocol, 2), s.library.name, s.library.version,
		s.used.BytesIn, s.used.BytesOut, s.used.Requests)
}

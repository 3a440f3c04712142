package router

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const badNameText = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n"

// client answers the sub-commands of CLIENT.
func (s *session) client(cmd *command.Command, args [][]byte) {
	switch cmd.Local {
	case command.LocalClientID:
		s.answer(cmd, resp.AppendInt(nil, s.id))
	case command.LocalClientGetName:
		if s.name == "" {
			s.answerAs(cmd, resp.AppendNull(nil))
			return
		}
		s.answer(cmd, resp.AppendBulkString(nil, s.name))
	case command.LocalClientSetName:
		if !validName(args[2]) {
			s.answer(cmd, []byte(badNameText))
			return
		}
		s.name = string(args[2])
		s.answer(cmd, []byte(okText))
	case command.LocalClientSetInfo:
		s.answer(cmd, s.setInfo(args[2], args[3]))
	case command.LocalClientInfo:
		s.answerAs(cmd, resp.AppendVerbatim(nil, s.describe()+"\n"))
	case command.LocalClientNoEvict, command.LocalClientNoTouch:
		on := command.OptionIs(args[2], "ON")
		if !on && !command.OptionIs(args[2], "OFF") {
			s.answer(cmd, []byte(syntaxText))
			return
		}
		// NO-EVICT and NO-TOUCH have no effect here: the proxy evicts no clients, and
		// clients share the connections to servers.
		if cmd.Local == command.LocalClientNoEvict {
			s.noEvict = on
		}
		s.answer(cmd, []byte(okText))
	case command.LocalClientTrackingInfo:
		s.answerAs(cmd, s.tracking.info())
	case command.LocalClientCaching:
		s.answer(cmd, s.tracking.setCaching(args[2]))
	case command.LocalClientGetRedir:
		s.answer(cmd, resp.AppendInt(nil, s.tracking.redirection()))
	case command.LocalClientUnblock:
		s.clientUnblock(cmd, args)
	case command.LocalClientReply:
		s.setReply(cmd, args[2])
	case command.LocalClientList:
		s.clientList(cmd, args)
	case command.LocalClientKill:
		s.clientKill(cmd, args)
	default:
		s.answer(cmd, command.AppendUnknown(nil, args))
	}
}

// validName is Redis's rule: no spaces, no line ends, printable.
func validName(name []byte) bool {
	for _, c := range name {
		if c < '!' || c > '~' {
			return false
		}
	}
	return true
}

func (s *session) setInfo(attribute, value []byte) []byte {
	if !validName(value) {
		return resp.AppendError(nil, fmt.Sprintf("ERR %s cannot contain spaces, newlines or special characters.", strings.ToLower(string(attribute))))
	}
	switch {
	case command.OptionIs(attribute, "LIB-NAME"):
		s.libName = string(value)
	case command.OptionIs(attribute, "LIB-VER"):
		s.libVersion = string(value)
	default:
		return resp.AppendError(nil, fmt.Sprintf("ERR Unrecognized option '%.64s'", attribute))
	}
	return []byte(okText)
}

func (s *session) setReply(cmd *command.Command, mode []byte) {
	switch {
	case command.OptionIs(mode, "ON"):
		s.reply = replyOn
		s.answer(cmd, []byte(okText))
	case command.OptionIs(mode, "OFF"):
		s.reply = replyOff
	case command.OptionIs(mode, "SKIP"):
		if s.reply != replyOff {
			s.reply = replySkipNext
		}
	default:
		s.answer(cmd, []byte(syntaxText))
	}
}

// describe is the session's line in CLIENT LIST, with Redis's field names.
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
	if s.blocked != nil {
		flags = "b"
	}
	if s.tracking != nil {
		flags = strings.TrimPrefix(flags, "N") + "t"
	}
	if s.noEvict {
		flags += "e"
	}
	queued, watched := s.txn.counts()
	if s.txn.active() {
		flags = strings.TrimPrefix(flags, "N") + "x"
	}
	const second = 1e9
	return fmt.Sprintf("id=%d addr=%s laddr=%s fd=%d name=%s age=%d idle=%d flags=%s db=%d sub=%d psub=%d ssub=%d multi=%d watch=%d "+
		"qbuf=%d qbuf-free=%d argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=%d oll=%d omem=%d tot-mem=%d events=r cmd=%s user=%s redir=%d resp=%d lib-name=%s lib-ver=%s",
		s.id, s.addr, s.localAddr, s.conn.Fd(), s.name, (s.l.now-s.created)/second, (s.l.now-s.active)/second, flags, s.db, s.subs.counts[toChannel], s.subs.counts[toPattern], s.subs.counts[toShard], queued, watched,
		len(s.in)-s.inPos, cap(s.in)-len(s.in), len(s.out), s.pending, s.unsent, cap(s.in)+cap(s.out)+s.unsent, last, s.login.name(), s.tracking.redirection(), max(s.protocol, 2), s.libName, s.libVersion)
}

// clientFilter is what CLIENT LIST and CLIENT KILL select by.
type clientFilter struct {
	ids         map[int64]bool
	addr, laddr string
	// user is empty for all. only is the one whose clients may be seen, empty for all.
	user, only string
	// none is set when a type was named that no client here has.
	none bool
	// clients are those of a type; nil for all.
	clients func(s *session) bool
	skipMe  bool
	maxAge  int64
}

func (f *clientFilter) matches(s *session, me int64) bool {
	switch {
	case f.ids != nil && !f.ids[s.id],
		f.addr != "" && f.addr != s.addr,
		f.laddr != "" && f.laddr != s.localAddr,
		f.none,
		f.clients != nil && !f.clients(s),
		f.user != "" && f.user != s.login.name(),
		f.only != "" && f.only != s.login.name(),
		f.skipMe && s.id == me,
		f.maxAge > 0 && (s.l.now-s.created)/1e9 < f.maxAge:
		return false
	}
	return true
}

// parse reads the option pairs of CLIENT KILL and CLIENT LIST. It returns the error reply
// for the client, or nil.
func (f *clientFilter) parse(args [][]byte, all *routing.Users) []byte {
	for len(args) > 0 {
		if len(args) < 2 {
			return []byte(syntaxText)
		}
		name, value := command.OptionName(args[0]), string(args[1])
		args = args[2:]
		switch name {
		case "id":
			if f.ids == nil {
				f.ids = make(map[int64]bool)
			}
			for {
				id, err := strconv.ParseInt(value, 10, 64)
				if err != nil || id < 1 {
					return []byte("-ERR client-id should be greater than 0\r\n")
				}
				f.ids[id] = true
				if len(args) == 0 || !isNumber(args[0]) {
					break
				}
				value, args = string(args[0]), args[1:]
			}
		case "addr":
			f.addr = value
		case "laddr":
			f.laddr = value
		case "type":
			switch command.OptionName([]byte(value)) {
			case "normal":
				f.clients = func(s *session) bool { return !s.subs.active() }
			case "pubsub":
				f.clients = func(s *session) bool { return s.subs.active() }
			case "master", "replica", "slave":
				f.none = true
			default:
				return resp.AppendError(nil, fmt.Sprintf("ERR Unknown client type '%.64s'", value))
			}
		case "user":
			if _, known := all.ByName[value]; !known && value != defaultUser && value != adminUser {
				return resp.AppendError(nil, fmt.Sprintf("ERR No such user '%.64s'", value))
			}
			f.user = value
		case "skipme":
			f.skipMe = command.OptionIs([]byte(value), "yes")
			if !f.skipMe && !command.OptionIs([]byte(value), "no") {
				return []byte(syntaxText)
			}
		case "maxage":
			age, err := strconv.ParseInt(value, 10, 64)
			if err != nil || age < 1 {
				return []byte(notIntText)
			}
			f.maxAge = age
		default:
			return []byte(syntaxText)
		}
	}
	return nil
}

func isNumber(b []byte) bool {
	return len(b) > 0 && b[0] >= '0' && b[0] <= '9'
}

// clientList lists the clients of this node, over all loops.
func (s *session) clientList(cmd *command.Command, args [][]byte) {
	filter := clientFilter{only: s.login.visibleUser()}
	if refusal := filter.parse(args[2:], s.l.table.Users); refusal != nil {
		s.answer(cmd, refusal)
		return
	}
	me, r, protocol := s.id, s.l.r, s.protocol
	s.inBackground(cmd, func(ctx context.Context) []byte {
		type line struct {
			id   int64
			text string
		}
		var lines []line
		err := r.eachLoop(ctx, func(l *loop) {
			for _, other := range l.sessions {
				if filter.matches(other, me) {
					lines = append(lines, line{other.id, other.describe()})
				}
			}
		})
		if err != nil {
			return resp.AppendError(nil, "ERR CLIENT LIST: "+err.Error())
		}
		slices.SortFunc(lines, func(a, b line) int { return int(a.id - b.id) })
		var text bytes.Buffer
		for _, line := range lines {
			text.WriteString(line.text)
			text.WriteByte('\n')
		}
		return protocol.AppendAs(nil, resp.AppendVerbatim(nil, text.String()))
	})
}

// clientKill closes clients of this node: CLIENT KILL addr, or by filters.
func (s *session) clientKill(cmd *command.Command, args [][]byte) {
	filter := clientFilter{skipMe: true, only: s.login.visibleUser()}
	oldForm := len(args) == 3
	if oldForm {
		filter = clientFilter{addr: string(args[2]), only: s.login.visibleUser()}
	} else if refusal := filter.parse(args[2:], s.l.table.Users); refusal != nil {
		s.answer(cmd, refusal)
		return
	}
	me, r := s.id, s.l.r
	s.inBackground(cmd, func(ctx context.Context) []byte {
		killed := 0
		err := r.eachLoop(ctx, func(l *loop) {
			for _, other := range l.sessions {
				switch {
				case !filter.matches(other, me):
				case other.id == me: // it still gets the reply to this command
					killed++
					other.close()
				default:
					killed++
					other.abort()
				}
			}
		})
		switch {
		case err != nil:
			return resp.AppendError(nil, "ERR CLIENT KILL: "+err.Error())
		case !oldForm:
			return resp.AppendInt(nil, int64(killed))
		case killed == 0:
			return []byte("-ERR No such client\r\n")
		default:
			return []byte(okText)
		}
	})
}

// clientUnblock ends the waiting of a client of this node: CLIENT UNBLOCK id [TIMEOUT|ERROR].
func (s *session) clientUnblock(cmd *command.Command, args [][]byte) {
	id, err := strconv.ParseInt(string(args[2]), 10, 64)
	if err != nil {
		s.answer(cmd, []byte(notIntText))
		return
	}
	withError := len(args) == 4 && command.OptionIs(args[3], "ERROR")
	if len(args) > 4 || len(args) == 4 && !withError && !command.OptionIs(args[3], "TIMEOUT") {
		s.answer(cmd, []byte("-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR\r\n"))
		return
	}
	r, only := s.l.r, s.login.visibleUser()
	s.inBackground(cmd, func(ctx context.Context) []byte {
		unblocked := int64(0)
		err := r.eachLoop(ctx, func(l *loop) {
			other := l.sessions[id]
			if other == nil || other.blocked == nil || only != "" && only != other.login.name() {
				return
			}
			unblocked = 1
			if withError {
				other.blocked.end([]byte(unblockedText))
			} else {
				other.blocked.end(other.nullArray())
			}
		})
		if err != nil {
			return resp.AppendError(nil, "ERR CLIENT UNBLOCK: "+err.Error())
		}
		return resp.AppendInt(nil, unblocked)
	})
}

package router

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/users"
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
		c := &clientCommand{r: s.l.r, caller: s.id, only: s.login.visibleUser()}
		if work, refusal := c.prepare(cmd, args[2:], s.l.table.Users); refusal != nil {
			s.respond(cmd, refusal)
		} else {
			s.query(cmd, work)
		}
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
	if s.blocked != nil {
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
	queued, watched := s.txn.counts()
	if s.txn.active() {
		flags = strings.TrimPrefix(flags, "N") + "x"
	}
	const second = 1e9
	return fmt.Sprintf("id=%d addr=%s laddr=%s fd=%d name=%s age=%d idle=%d flags=%s db=%d sub=%d psub=%d ssub=%d multi=%d watch=%d "+
		"qbuf=%d qbuf-free=%d argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=%d oll=%d omem=%d tot-mem=%d events=r cmd=%s user=%s redir=%d resp=%d lib-name=%s lib-ver=%s",
		s.id, s.addr, s.localAddr, s.conn.Fd(), s.name, (s.l.now-s.created)/second, (s.l.now-s.active)/second, flags, s.db, s.subs.counts[toChannel], s.subs.counts[toPattern], s.subs.counts[toShard], queued, watched,
		len(s.in)-s.inPos, cap(s.in)-len(s.in), len(s.out), s.pending, s.unsent, cap(s.in)+cap(s.out)+s.unsent, last, s.login.name(), s.tracking.redirection(), max(s.protocol, 2), s.library.name, s.library.version)
}

// clientCommand is one CLIENT LIST, KILL or UNBLOCK, with the filter that selects its sessions.
type clientCommand struct {
	r       *Router
	caller  int64
	oldForm bool // CLIENT KILL addr

	ids         map[int64]bool
	addr, laddr string
	// user is the USER filter. only, if set, restricts the caller to the clients of that user. Empty values match all clients.
	user, only string
	// clients is the TYPE filter, or nil.
	clients func(s *session) bool
	skipMe  bool
	maxAge  int64
}

func (c *clientCommand) matches(s *session) bool {
	switch {
	case c.ids != nil && !c.ids[s.id],
		c.addr != "" && c.addr != s.addr,
		c.laddr != "" && c.laddr != s.localAddr,
		c.clients != nil && !c.clients(s),
		c.user != "" && c.user != s.login.name(),
		c.only != "" && c.only != s.login.name(),
		c.skipMe && s.id == c.caller,
		c.maxAge > 0 && (s.l.now-s.created)/1e9 < c.maxAge:
		return false
	}
	return true
}

// parse reads the filters of CLIENT KILL and CLIENT LIST. It returns an error reply or nil.
func (c *clientCommand) parse(args [][]byte, all *routing.Users) []byte {
	for len(args) > 0 {
		if len(args) < 2 {
			return []byte(syntaxText)
		}
		name, value := command.OptionName(args[0]), string(args[1])
		args = args[2:]
		switch name {
		case "id":
			if c.ids == nil {
				c.ids = make(map[int64]bool)
			}
			for {
				id, err := strconv.ParseInt(value, 10, 64)
				if err != nil || id < 1 {
					return []byte("-ERR client-id should be greater than 0\r\n")
				}
				c.ids[id] = true
				if len(args) == 0 || !isNumber(args[0]) {
					break
				}
				value, args = string(args[0]), args[1:]
			}
		case "addr":
			c.addr = value
		case "laddr":
			c.laddr = value
		case "type":
			switch command.OptionName([]byte(value)) {
			case "normal":
				c.clients = func(s *session) bool { return !s.subs.active() }
			case "pubsub":
				c.clients = func(s *session) bool { return s.subs.active() }
			case "master", "replica", "slave":
				c.clients = func(*session) bool { return false }
			default:
				return resp.AppendError(nil, fmt.Sprintf("ERR Unknown client type '%.64s'", value))
			}
		case "user":
			if _, known := all.ByName[value]; !known && value != users.Default && value != users.Admin {
				return resp.AppendError(nil, fmt.Sprintf("ERR No such user '%.64s'", value))
			}
			c.user = value
		case "skipme":
			c.skipMe = command.OptionIs([]byte(value), "yes")
			if !c.skipMe && !command.OptionIs([]byte(value), "no") {
				return []byte(syntaxText)
			}
		case "maxage":
			age, err := strconv.ParseInt(value, 10, 64)
			if err != nil || age < 1 {
				return []byte(notIntText)
			}
			c.maxAge = age
		default:
			return []byte(syntaxText)
		}
	}
	return nil
}

func isNumber(b []byte) bool {
	return len(b) > 0 && b[0] >= '0' && b[0] <= '9'
}

// prepare parses the command's options. It returns the work to run in the background, or an error reply.
func (c *clientCommand) prepare(cmd *command.Command, args [][]byte, all *routing.Users) (work func(context.Context) ([]byte, error), refusal []byte) {
	switch {
	case cmd.Local == command.LocalClientList:
		return c.list, c.parse(args, all)
	case cmd.Local == command.LocalClientKill && len(args) == 1:
		c.addr, c.oldForm = string(args[0]), true
		return c.kill, nil
	case cmd.Local == command.LocalClientKill:
		c.skipMe = true
		return c.kill, c.parse(args, all)
	}
	id, err := strconv.ParseInt(string(args[0]), 10, 64)
	if err != nil {
		return nil, []byte(notIntText)
	}
	withError := len(args) == 2 && command.OptionIs(args[1], "ERROR")
	if len(args) > 2 || len(args) == 2 && !withError && !command.OptionIs(args[1], "TIMEOUT") {
		return nil, []byte("-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR\r\n")
	}
	return func(ctx context.Context) ([]byte, error) { return c.unblock(ctx, id, withError) }, nil
}

// each visits the matching sessions on their loops.
func (c *clientCommand) each(ctx context.Context, visit func(*session)) error {
	return c.r.eachLoop(ctx, func(l *loop) {
		for _, s := range l.sessions {
			if c.matches(s) {
				visit(s)
			}
		}
	})
}

func (c *clientCommand) list(ctx context.Context) ([]byte, error) {
	lines := map[int64]string{}
	if err := c.each(ctx, func(s *session) { lines[s.id] = s.describe() }); err != nil {
		return nil, err
	}
	var text strings.Builder
	for _, id := range slices.Sorted(maps.Keys(lines)) {
		fmt.Fprintln(&text, lines[id])
	}
	return resp.AppendVerbatim(nil, text.String()), nil
}

func (c *clientCommand) kill(ctx context.Context) ([]byte, error) {
	killed := 0
	err := c.each(ctx, func(s *session) {
		if killed++; s.id == c.caller { // the caller still gets the reply to this command
			s.close()
		} else {
			s.abort()
		}
	})
	switch {
	case err != nil:
		return nil, err
	case !c.oldForm:
		return resp.Append(nil, killed), nil
	case killed == 0:
		return []byte("-ERR No such client\r\n"), nil
	}
	return []byte(okText), nil
}

func (c *clientCommand) unblock(ctx context.Context, id int64, withError bool) ([]byte, error) {
	var unblocked atomic.Int64
	err := c.r.eachLoop(ctx, func(l *loop) {
		if s := l.sessions[id]; s != nil && s.blocked != nil && c.matches(s) {
			if unblocked.Add(1); withError {
				s.blocked.end([]byte(unblockedText))
			} else {
				s.blocked.end(s.nullArray())
			}
		}
	})
	return resp.AppendInt(nil, unblocked.Load()), err
}

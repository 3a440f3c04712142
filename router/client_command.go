package router

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/users"
	"codis/router/resp"
)

// runClientCommand handles CLIENT LIST, KILL and UNBLOCK for the clients of all nodes (COMMANDS K2).
func (s *session) runClientCommand(cmd *command.Command, args [][]byte) {
	r := s.l.r
	c := &clientCommand{r: r, caller: s.id, only: s.login.visibleUser(s)}
	if refusal := c.prepare(cmd.Name, args[2:], s.l.table.Users); refusal != nil {
		s.respond(cmd, refusal)
		return
	}
	query := []string{queryClient, cmd.Name, c.only}
	for _, arg := range args[2:] {
		query = append(query, string(arg))
	}
	s.query(cmd, func(ctx context.Context) ([]byte, error) {
		lines, err := c.run(ctx)
		if err != nil {
			return nil, err
		}
		// A loopback address or socket path may also name an unrelated client of another machine.
		if found := len(lines) > 0 && (c.addr != "" || len(lines) == len(c.ids)); !found {
			for reply := range r.queryForClient(ctx, r.cfg.AskNodes, query...) {
				lines = slices.AppendSeq(lines, strings.Lines(string(reply)))
			}
		}
		return c.reply(lines), nil
	})
}

// answerClientCommand handles queryClient. Its arguments are the command's name, the user that the caller is restricted to, and the
// command's options.
func (r *Router) answerClientCommand(ctx context.Context, args [][]byte) []byte {
	c := &clientCommand{r: r, only: string(args[1])}
	if c.prepare(string(args[0]), args[2:], r.table.Load().Users) != nil {
		return nil
	}
	lines, _ := c.run(ctx) // a node that times out counts as unreachable
	return []byte(strings.Join(lines, ""))
}

// clientCommand is one CLIENT LIST, KILL or UNBLOCK, with the filter that selects its sessions.
type clientCommand struct {
	r      *Router
	caller int64 // 0 on another node
	// act applies the command to a matching session, and returns the session's line of the result, or "" to omit it.
	act func(*session) string
	// reply converts the lines of all nodes.
	reply func(lines []string) []byte

	ids         map[int64]bool
	addr, laddr string
	// user is the USER filter. only, if set, restricts the caller to the clients of that user. Empty values match all clients.
	user, only string
	// clients is the TYPE filter, or nil.
	clients func(s *session) bool
	skipMe  bool
	maxAge  int64
}

// matches applies all filters but ids.
func (c *clientCommand) matches(s *session) bool {
	switch {
	case c.addr != "" && c.addr != s.addr,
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
		case "addr": // an empty address must match no client
			c.addr = cmp.Or(value, " ")
		case "laddr":
			c.laddr = cmp.Or(value, " ")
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

// prepare parses the options of the named command. It returns an error reply or nil.
func (c *clientCommand) prepare(name string, args [][]byte, all *routing.Users) (refusal []byte) {
	c.act, c.reply = c.kill, func(lines []string) []byte { return resp.Append(nil, len(lines)) }
	switch {
	case name == "client|list":
		c.act, c.reply = func(s *session) string { return s.describe() + "\n" }, listReply
		return c.parse(args, all)
	case len(args) == 0:
	case name == "client|kill" && len(args) == 1:
		if c.addr, c.reply = string(args[0]), oldKillReply; c.addr == "" {
			return oldKillReply(nil)
		}
		return nil
	case name == "client|kill":
		c.skipMe = true
		return c.parse(args, all)
	case name == "client|unblock":
		return c.parseUnblock(args)
	}
	return []byte(syntaxText)
}

func (c *clientCommand) parseUnblock(args [][]byte) (refusal []byte) {
	id, err := strconv.ParseInt(string(args[0]), 10, 64)
	if err != nil {
		return []byte(notIntText)
	}
	withError := len(args) == 2 && command.OptionIs(args[1], "ERROR")
	if len(args) > 2 || len(args) == 2 && !withError && !command.OptionIs(args[1], "TIMEOUT") {
		return []byte("-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR\r\n")
	}
	c.ids = map[int64]bool{id: true}
	c.act = func(s *session) string {
		switch {
		case s.writes.waiting != nil:
			s.writes.waiting.unblock(withError)
		case s.blocked == nil:
			return ""
		case withError:
			s.blocked.end([]byte(unblockedText))
		default:
			s.blocked.end(s.nullArray())
		}
		return "\n"
	}
	return nil
}

// each visits the matching sessions on their loops.
func (c *clientCommand) each(ctx context.Context, visit func(*session)) error {
	return c.r.eachLoop(ctx, func(l *loop) {
		for id := range c.ids {
			if s := l.sessions[id]; s != nil && c.matches(s) {
				visit(s)
			}
		}
		if c.ids != nil {
			return
		}
		for _, s := range l.sessions {
			if c.matches(s) {
				visit(s)
			}
		}
	})
}

// run applies the command to this node's sessions, and returns one line for each.
func (c *clientCommand) run(ctx context.Context) ([]string, error) {
	var lines []string
	err := c.each(ctx, func(s *session) {
		if line := c.act(s); line != "" {
			lines = append(lines, line)
		}
	})
	if err != nil {
		return nil, err // a loop may still append to lines
	}
	return lines, nil
}

func (c *clientCommand) kill(s *session) string {
	if s.id == c.caller { // the caller still gets the reply to this command
		s.close()
	} else {
		s.abort()
	}
	return "\n"
}

// listReply sorts the lines by their first field, the ID.
func listReply(lines []string) []byte {
	slices.SortFunc(lines, func(a, b string) int {
		return cmp.Or(cmp.Compare(strings.IndexByte(a, ' '), strings.IndexByte(b, ' ')), cmp.Compare(a, b))
	})
	return resp.AppendVerbatim(nil, strings.Join(lines, ""))
}

// oldKillReply is the reply to CLIENT KILL addr.
func oldKillReply(lines []string) []byte {
	if len(lines) == 0 {
		return []byte("-ERR No such client\r\n")
	}
	return []byte(okText)
}

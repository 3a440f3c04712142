package model

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
)

// defaults has the settings that the control plane reads. Any other setting can be set, and has no effect.
var defaults = map[string]string{
	"appendfsync": "everysec", "appendonly": "no", "aof-timestamp-enabled": "no", "databases": "16", "masterauth": "", "masteruser": "",
	"maxmemory": "0", "maxmemory-policy": "noeviction", "min-replicas-to-write": "0", "notify-keyspace-events": "", "requirepass": "",
	"proto-max-bulk-len": "536870912", "client-query-buffer-limit": "1073741824", "repl-backlog-size": "1048576", "repl-timeout": "60",
	"repl-diskless-sync": "yes", "repl-diskless-sync-delay": "5", "replica-announce-ip": "", "replica-announce-port": "0", "replica-priority": "100",
	"replica-serve-stale-data": "yes", "save": "", "syslog-ident": "redis",
	"client-output-buffer-limit": "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
}

type user struct {
	on, nopass bool
	hashes     []string
	// rules holds the permissions. Only +@all and +command have an effect.
	rules []string
}

var configArg = regexp.MustCompile(`"(\\.|[^"\\])*"|\S+`)

func (s *Server) readConfig() error {
	text, err := os.ReadFile(s.ConfigFile)
	s.config, s.users = maps.Clone(defaults), map[string]*user{"default": {on: true, nopass: true, rules: []string{"+@all"}}}
	var users [][]string
	for line := range strings.Lines(string(text)) {
		args := configArg.FindAllString(line, -1)
		for i, arg := range args {
			if plain, err := strconv.Unquote(arg); err == nil {
				args[i] = plain
			}
		}
		switch {
		case len(args) < 2 || args[0][0] == '#':
		case args[0] == "user":
			users = append(users, args[1:])
		case args[0] == "replicaof":
			s.master = net.JoinHostPort(args[1], args[2])
		default:
			s.setConfig(args[0], strings.Join(args[1:], " "))
		}
	}
	for _, args := range users {
		s.users[args[0]] = &user{}
		s.users[args[0]].apply(args[1:])
	}
	return err
}

func (s *Server) setConfig(name, value string) {
	if size, valid := topology.ParseBytes(value); valid && (name == "maxmemory" || name == "repl-backlog-size") {
		value = fmt.Sprint(size)
	}
	if s.config[name] = value; name == "requirepass" && value == "" {
		s.users["default"].apply([]string{"nopass"})
	} else if name == "requirepass" {
		s.users["default"].apply([]string{"resetpass", ">" + value})
	}
}

// Setting returns the value of a setting.
func (s *Server) Setting(name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.config[name]
}

func (s *Server) configure(_ *client, args []string) []byte {
	switch strings.ToUpper(args[0]) {
	case "GET":
		if value, known := s.config[args[1]]; known {
			return list(args[1], value)
		}
		return none
	case "SET":
		for pair := range slices.Chunk(args[1:], 2) {
			s.setConfig(pair[0], pair[1])
		}
		return ok
	case "REWRITE":
		return s.rewriteConfig()
	}
	return s.unknown("CONFIG", args)
}

func (s *Server) rewriteConfig() []byte {
	var text []byte
	for name, value := range s.config {
		if value != defaults[name] {
			text = fmt.Appendf(text, "%s %q\n", name, value)
		}
	}
	if host, port, err := net.SplitHostPort(s.master); err == nil {
		text = fmt.Appendf(text, "replicaof %s %s\n", host, port)
	}
	for name, u := range s.users {
		rules := slices.Concat([]string{map[bool]string{true: "on", false: "off"}[u.on]}, u.hashes, u.rules)
		if u.nopass {
			rules = append(rules, "nopass")
		}
		text = fmt.Appendf(text, "user %s %s\n", name, strings.Join(rules, " "))
	}
	if s.rewrites++; os.WriteFile(s.ConfigFile, text, 0o600) != nil {
		return errorf("ERR Rewriting config file: No such file or directory")
	}
	return ok
}

func (u *user) apply(rules []string) {
	for _, rule := range rules {
		switch {
		case rule == "on" || rule == "off":
			u.on = rule == "on"
		case rule == "resetpass" || rule == "nopass":
			u.hashes, u.nopass = nil, rule == "nopass"
		case rule[0] == '>':
			u.hashes, u.nopass = append(u.hashes, "#"+acl.Hash(rule[1:])), false
		case rule[0] == '#':
			u.hashes, u.nopass = append(u.hashes, rule), false
		case rule[0] == '!':
			u.hashes = slices.DeleteFunc(u.hashes, func(hash string) bool { return hash[1:] == rule[1:] })
		case !slices.Contains(u.rules, rule):
			u.rules = append(u.rules, rule)
		}
	}
}

func (s *Server) acl(_ *client, args []string) []byte {
	switch strings.ToUpper(args[0]) {
	case "USERS":
		return list(slices.Sorted(maps.Keys(s.users))...)
	case "SETUSER":
		s.users[args[1]] = cmp.Or(s.users[args[1]], &user{})
		s.users[args[1]].apply(args[2:])
		return ok
	case "DELUSER":
		before := len(s.users)
		for _, name := range args[1:] {
			s.kill(nil, []string{"USER", name})
			delete(s.users, name)
		}
		return integer(before - len(s.users))
	}
	return s.unknown("ACL", args)
}

func (s *Server) auth(c *client, args []string) []byte {
	if len(args) == 1 && s.users["default"].nopass {
		return errorf("ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?")
	} else if len(args) == 1 {
		args = []string{"default", args[0]}
	}
	if u := s.users[args[0]]; u == nil || !u.on || !u.nopass && !slices.Contains(u.hashes, "#"+acl.Hash(args[1])) {
		return errorf("WRONGPASS invalid username-password pair or user is disabled.")
	}
	c.user = args[0]
	return ok
}

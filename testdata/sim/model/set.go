package model

import (
	"slices"
	"strings"

	"codis/router/resp"
)

// A set is stored as a string with one member per line. Only rule jobs use sets, for key names.

func (s *Server) members(c *client, name string) []string {
	return strings.FieldsFunc(s.data[key{c.db, name}], func(r rune) bool { return r == '\n' })
}

// changeSet returns SADD or SREM, given the function that applies one member.
func changeSet(name string, apply func(members []string, member string) []string) func(*Server, *client, []string) []byte {
	return func(s *Server, c *client, args []string) []byte {
		members := s.members(c, args[0])
		before := len(members)
		for _, member := range args[1:] {
			members = apply(members, member)
		}
		if len(members) == before {
			return integer(0)
		}
		if text := strings.Join(members, "\n"); text == "" {
			s.set(key{c.db, args[0]}, nil)
		} else {
			s.set(key{c.db, args[0]}, &text)
		}
		s.wrote(c, name, args...)
		return integer(max(len(members)-before, before-len(members)))
	}
}

func withoutMember(members []string, member string) []string {
	return slices.DeleteFunc(members, func(m string) bool { return m == member })
}

func withMember(members []string, member string) []string {
	return append(withoutMember(members, member), member)
}

func (s *Server) isMember(c *client, args []string) []byte {
	if slices.Contains(s.members(c, args[0]), args[1]) {
		return integer(1)
	}
	return integer(0)
}

// scanSet returns all members in one reply, as Redis does for a small set.
func (s *Server) scanSet(c *client, args []string) []byte {
	return slices.Concat(resp.AppendArray(nil, 2), bulk("0"), list(s.members(c, args[0])...))
}

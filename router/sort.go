package router

import (
	"bytes"
	"slices"
	"strconv"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
)

// taggedSortKeys returns keys with up to 100 different hash tags that patterns form from the elements of KEYS[1]. ARGV has the number
// of patterns, the patterns, and the command that lists the elements.
const taggedSortKeys = `local keys, seen = {}, {}
for _, element in ipairs(redis.call(unpack(ARGV, ARGV[1] + 2))) do
	for i = 2, element:find('[{}]') and #keys < 100 and ARGV[1] + 1 or 0 do
		local head, tail = ARGV[i]:match('^([^*]*)%*(.*)')
		local key = head .. element .. (tail:match('^(.-)%->.') or tail)
		local tag = key:match('^[^{]*{([^}]*)}')
		if tag and not seen[tag] then keys[#keys + 1], seen[tag] = key, true end
	end
end
return keys`

// forwardSort is forward for SORT. A co-location rule for a pattern's prefix does not cover a key that gets a hash tag from its element,
// and the server would treat that key as missing. So a query for such keys precedes the SORT, and can turn its reply into an error.
func (s *session) forwardSort(cmd *command.Command, args [][]byte, slot int, srv *server, frame []byte) *request {
	table, db := s.l.table, s.db
	patterns := slices.DeleteFunc(cmd.Patterns(args), func(pattern []byte) bool {
		head, _, _ := bytes.Cut(pattern, []byte("*"))
		return len(topology.HashTag(head)) < len(head)
	})
	if _, whole := table.Placement.DatabaseSlot(db); whole || table.OneGroup || len(patterns) == 0 {
		return s.forward(cmd, srv, slot, frame)
	}
	b, err := s.connection(srv, cmd)
	if err != nil {
		s.failAt(cmd, srv, err)
		return nil
	}
	var missed bool
	b.request(sortQuery(cmd, args, patterns, table.Version), func(reply []byte) {
		keys, _, _ := resp.ParseReply(reply) // after an error, the SORT's own reply applies
		missed = slices.ContainsFunc(keys.Array, func(key resp.Reply) bool {
			return table.Slots[table.Placement.Slot(db, key.Str)] != table.Slots[slot]
		})
	}).setup = true
	refusal := "CROSSSLOT an element has a hash tag, so the pattern of SORT names a key in another group: put the hash tag of the sorted key before the *"
	if cmd.Option(args, "store") > 0 {
		refusal += "; the result was stored as if that key were missing"
	}
	q := s.forward(cmd, srv, slot, frame)
	if q != nil {
		q.then = func(l *loop, q *request, reply []byte) {
			if missed && !resp.IsError(reply) {
				reply = resp.AppendError(nil, refusal)
			}
			l.complete(q, reply)
		}
	}
	return q
}

// sortQuery returns the call of taggedSortKeys for a SORT. It covers all elements if they are sorted by a pattern, and otherwise
// those within the LIMIT.
func sortQuery(cmd *command.Command, args, patterns [][]byte, version string) []byte {
	var options [][]byte
	all := cmd.Option(args, "limit") == 0
	for at, option := range cmd.Options(args) {
		switch option {
		case "asc", "desc", "alpha":
			options = append(options, args[at])
		case "limit":
			options = append(options, args[at:at+3]...)
		case "by":
			options, all = append(options, args[at:at+2]...), all || bytes.Contains(args[at+1], []byte("*"))
		}
	}
	if all {
		options = [][]byte{[]byte("BY"), []byte("nosort")}
	}
	eval, sort := "EVAL", "SORT"
	if hasEvalRO(version) {
		eval, sort = "EVAL_RO", "SORT_RO"
	}
	call := [][]byte{[]byte(eval), []byte(taggedSortKeys), []byte("1"), args[1], []byte(strconv.Itoa(len(patterns)))}
	return resp.AppendCommand(nil, slices.Concat(call, patterns, [][]byte{[]byte(sort), args[1]}, options)...)
}

package traffic

import (
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
)

// slowlog collects the output of SLOWLOG GET in one of redis-cli's three formats: numbered lists (on a terminal), raw (when
// redirected) or JSON.
type slowlog struct{ lines []string }

func (s *slowlog) add(line string) { s.lines = append(s.lines, line) }

// end parses the collected lines and calls each for every command.
func (s *slowlog) end(each func(call)) {
	entries := s.json()
	if entries == nil {
		entries = s.numbered()
	}
	if entries == nil {
		entries = s.raw()
	}
	for _, args := range entries {
		if len(args) == 0 {
			continue
		}
		c := call{}
		for _, arg := range args {
			c.args = append(c.args, []byte(arg))
		}
		each(c)
	}
}

func (s *slowlog) json() (entries [][]string) {
	var list [][]json.RawMessage
	if json.Unmarshal([]byte(strings.Join(s.lines, "\n")), &list) != nil {
		return nil
	}
	for _, entry := range list {
		var args []string
		if len(entry) > argsField && json.Unmarshal(entry[argsField], &args) == nil {
			entries = append(entries, args)
		}
	}
	return entries
}

// argsField is the index of the arguments in an entry, after the ID, timestamp and duration.
const argsField = 3

// item matches the number that precedes a list element, such as "2) ".
var item = regexp.MustCompile(`^ *([0-9]+)\) `)

// numbered parses nested numbered lists. The column of the closing parenthesis determines an element's depth.
func (s *slowlog) numbered() (entries [][]string) {
	var columns, path []int
	for _, line := range s.lines {
		rest, at, found := line, 0, false
		for {
			m := item.FindStringSubmatch(rest)
			if m == nil {
				break
			}
			found = true
			at, rest = at+len(m[0]), rest[len(m[0]):]
			depth := 0
			for depth < len(columns) && columns[depth] < at {
				depth++
			}
			number, _ := strconv.Atoi(m[1])
			columns, path = append(columns[:depth], at), append(path[:depth], number)
		}
		if !found || len(path) == 0 {
			continue
		}
		if len(path) == 2 && path[1] == 1 {
			entries = append(entries, nil)
		}
		if len(path) == 3 && path[1] == argsField+1 && strings.HasPrefix(rest, `"`) && len(entries) > 0 {
			last := len(entries) - 1
			entries[last] = append(entries[last], string(unquote(rest)))
		}
	}
	return entries
}

var (
	number  = regexp.MustCompile(`^[0-9]+$`)
	address = regexp.MustCompile(`^(\S+:[0-9]+|/\S+)$`)
)

// raw parses the format with one element per line. An entry starts with its ID, which is one less than the previous entry's,
// followed by its timestamp and duration.
func (s *slowlog) raw() (entries [][]string) {
	lines := append(s.lines, "") // an editor may have removed the final, empty client name
	begins := func(i int) bool {
		return i+argsField < len(lines) && number.MatchString(lines[i]) && len(lines[i+1]) >= 9 && number.MatchString(lines[i+1]) && number.MatchString(lines[i+2])
	}
	var starts []int
	for i := range lines {
		if begins(i) && (starts == nil || follows(lines[starts[len(starts)-1]], lines[i])) {
			starts = append(starts, i)
		}
	}
	for n, start := range starts {
		end := len(lines)
		if n+1 < len(starts) {
			end = starts[n+1]
		}
		entries = append(entries, lines[start+argsField:end])
	}
	if len(entries) > 0 && withClient(entries[0]) { // since Redis 4, an entry ends with the client's address and name
		for i, args := range entries {
			if withClient(args) {
				entries[i] = args[:len(args)-2]
			}
		}
	}
	return entries
}

func withClient(args []string) bool { return len(args) > 2 && address.MatchString(args[len(args)-2]) }

// follows reports whether two entry IDs are consecutive. SLOWLOG GET lists IDs in descending order.
func follows(before, id string) bool {
	a, _ := strconv.ParseInt(before, 10, 64)
	b, _ := strconv.ParseInt(id, 10, 64)
	return b == a-1
}

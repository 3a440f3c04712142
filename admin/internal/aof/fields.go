package aof

import (
	"bufio"
	"io"
	"slices"
	"strings"

	"codis/migrate/redis"
	"codis/router/command"
	"codis/router/resp"
)

// Redis 7.4 and later compare the TTL of a hash field with the current time even while they load an AOF. If that TTL has passed since,
// they skip the field's HPERSIST, and restart its HINCRBY from zero, although the field was alive then. Valkey does not.

// Replay names the corrections with which a server loads field TTLs from an AOF correctly.
type Replay int

const (
	// Faithful means that the server loads field TTLs correctly without any correction.
	Faithful Replay = iota
	// RevivesFields means that each HPERSIST must be preceded by a command that gives its fields a distant expiry time.
	RevivesFields
	// AccessesExpired is like RevivesFields, and also makes the server ignore TTLs while it loads the file, with DEBUG
	// SET-ALLOW-ACCESS-EXPIRED. It applies from Redis 8.4 on.
	AccessesExpired
)

// ReplayOf returns the Replay of a release such as "redis 8.2.1".
func ReplayOf(release string) Replay {
	number, isRedis := strings.CutPrefix(release, "redis ")
	switch v, _ := redis.ParseVersion(number); {
	case !isRedis || v.Less(redis.Version{Major: 7, Minor: 4}):
		return Faithful
	case v.Less(redis.Version{Major: 8, Minor: 4}):
		return RevivesFields
	}
	return AccessesExpired
}

// distant is an expiry time in the year 2286.
const distant = "9999999999999"

// loadable returns the encoded command without the option that would abort the server. Nodes remove it from requests, but not from scripts.
func (c *Command) loadable() []byte {
	if !c.Is("VADD") || len(c.Args) < 5 {
		return c.Raw
	}
	_, frame := command.Lookup(c.Args[0]).Adapt(c.Args, c.Raw)
	return frame
}

// Misreads reports whether the server may load one of the files wrongly.
func (r Replay) Misreads(paths []string) (found bool) {
	for _, path := range paths {
		if r != Faithful && !found && !ReadHeader(path).Snapshot {
			_, _ = Scan(path, 0, func(c *Command) bool { // the server reports damage
				found = c.Is("HPERSIST") || r == AccessesExpired && c.Is("HPEXPIREAT") || len(c.loadable()) != len(c.Raw)
				return !found
			})
		}
	}
	return found
}

// Amend copies the commands in the first length bytes of a file, and inserts the corrections that the server needs to load them.
// Amending the output again does not duplicate the corrections.
func (r Replay) Amend(to io.Writer, path string, length int64) error {
	w, second, revived := bufio.NewWriter(to), int64(0), false
	allow := func(value string) {
		if r == AccessesExpired {
			_, _ = w.Write(resp.AppendCommandStrings(nil, "DEBUG", "SET-ALLOW-ACCESS-EXPIRED", value)) // Flush reports errors
		}
	}
	allow("1")
	whole, err := Scan(path, 0, func(c *Command) bool {
		if c.End > length || c.Is("DEBUG") {
			return c.End < length
		}
		if c.Second != second {
			second = c.Second
			_, _ = w.WriteString(annotation(second))
		}
		if c.Is("HPERSIST") && len(c.Args) > 2 && !revived {
			_, _ = w.Write(resp.AppendCommand(nil, slices.Concat([][]byte{[]byte("HPEXPIREAT"), c.Args[1], []byte(distant)}, c.Args[2:])...))
		}
		revived = c.Is("HPEXPIREAT") && len(c.Args) > 2 && string(c.Args[2]) == distant
		_, _ = w.Write(c.loadable())
		return c.End < length
	})
	if err != nil && whole < length {
		return err
	}
	allow("0")
	return w.Flush()
}

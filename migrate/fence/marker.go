package fence

import (
	"strconv"
	"strings"
)

// MarkerKey is set and immediately deleted, to leave a time at an exact place in a group's AOF files. A rewind to a time includes
// everything before the markers with earlier times, and nothing after the others.
const MarkerKey = Prefix + "marker"

// Event is the reason for a marker.
type Event string

const (
	// EventCutover follows the last copy on a migration's target, and precedes the deletions on its source.
	EventCutover Event = "cutover"
	// EventFlush precedes FLUSHALL or FLUSHDB.
	EventFlush Event = "flush"
	// EventRewind precedes the writes of a rewind.
	EventRewind Event = "rewind"
)

// setMarker starts with PERSIST, a write that is allowed above maxmemory, because Redis rejects none of a script's writes after the
// first.
const setMarker = "redis.call('PERSIST',KEYS[1]) redis.call('SET',KEYS[1],ARGV[1]) return redis.call('DEL',KEYS[1])"

// Marker returns the command that writes a marker with a time in Unix milliseconds.
func Marker(event Event, at int64) []string {
	return []string{"EVAL", setMarker, "1", MarkerKey, strconv.FormatInt(at, 10) + " " + string(event)}
}

// ParseMarker parses a value of MarkerKey. The time is 0 if the value is malformed.
func ParseMarker(value string) (event Event, at int64) {
	number, name, _ := strings.Cut(value, " ")
	at, _ = strconv.ParseInt(number, 10, 64)
	return Event(name), at
}

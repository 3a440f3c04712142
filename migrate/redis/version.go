package redis

import (
	"fmt"
	"strconv"
	"strings"
)

// MinVersion is the oldest redis-server that may be attached. Redis 5.0 has RESTORE ABSTTL, UNLINK, REPLICAOF, PSYNC2 and script
// effects replication. All newer features have fallbacks.
var MinVersion = Version{Major: 5}

// Version is a parsed redis_version or valkey_version. The zero value means unknown.
type Version struct{ Major, Minor, Patch int }

// ParseVersion parses a version such as "7.0.15". The minor and patch numbers are optional, and suffixes such as "-dev" or "~rc1"
// are ignored. ok is false if there is no major number.
func ParseVersion(s string) (v Version, ok bool) {
	parts := []*int{&v.Major, &v.Minor, &v.Patch}
	for i, part := range strings.SplitN(s, ".", len(parts)) {
		end := 0
		for end < len(part) && part[end] >= '0' && part[end] <= '9' {
			end++
		}
		n, err := strconv.Atoi(part[:end])
		if err != nil {
			break
		}
		*parts[i], ok = n, true
		if end < len(part) {
			break
		}
	}
	return v, ok
}

// Less reports whether v is older than w.
func (v Version) Less(w Version) bool {
	if v.Major != w.Major {
		return v.Major < w.Major
	}
	if v.Minor != w.Minor {
		return v.Minor < w.Minor
	}
	return v.Patch < w.Patch
}

// OlderSeries reports whether v has a lower major.minor version than w. Redis does not change its file formats within such a
// series.
func (v Version) OlderSeries(w Version) bool {
	v.Patch, w.Patch = 0, 0
	return v.Less(w)
}

func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Patch) }

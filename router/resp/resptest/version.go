package resptest

import (
	"fmt"
	"os/exec"
	"sync"
	"testing"
)

// Version is a server version, as printed by redis-server --version.
type Version struct {
	// Product is the server's name, such as Redis or Valkey.
	Product      string
	Major, Minor int
}

// AtLeast reports whether the server has the features of Redis major.minor. This also works for Valkey, which forked from Redis 7.2
// and continued its version numbers.
func (v Version) AtLeast(major, minor int) bool {
	return v.Major > major || v.Major == major && v.Minor >= minor
}

func (v Version) String() string { return fmt.Sprintf("%s %d.%d", v.Product, v.Major, v.Minor) }

// installedVersion runs the redis-server on the PATH, once per test binary.
var installedVersion = sync.OnceValues(func() (v Version, err error) {
	text, err := exec.Command("redis-server", "--version").Output()
	if err != nil {
		return v, fmt.Errorf("redis-server --version: %w", err)
	}
	if _, err = fmt.Sscanf(string(text), "%s server v=%d.%d", &v.Product, &v.Major, &v.Minor); err != nil {
		return v, fmt.Errorf("redis-server --version says %q: %w", text, err)
	}
	return v, nil
})

// ServerVersion returns the version of the servers that StartRedis starts.
func ServerVersion(tb testing.TB) Version {
	tb.Helper()
	v, err := installedVersion()
	if err != nil {
		tb.Fatalf("%v; run `make deps` and add bin/tools to the PATH", err)
	}
	return v
}

// Needs skips the test if the server is older than major.minor.
func Needs(tb testing.TB, major, minor int) {
	tb.Helper()
	if v := ServerVersion(tb); !v.AtLeast(major, minor) {
		tb.Skipf("needs Redis %d.%d, the redis-server of the PATH is %s", major, minor, v)
	}
}

// NeedsRedis skips the test on Valkey. Use it where the two products differ and a node behaves like Redis.
func NeedsRedis(tb testing.TB) {
	tb.Helper()
	if v := ServerVersion(tb); v.Product != "Redis" {
		tb.Skipf("compares with Redis, but the redis-server on the PATH is %s", v)
	}
}

// Reference skips the test unless the server is Redis 7.0, from which the command table was generated. Use it in tests that compare
// exact errors or COMMAND replies.
func Reference(tb testing.TB) {
	tb.Helper()
	if v := ServerVersion(tb); v != (Version{Product: "Redis", Major: 7, Minor: 0}) {
		tb.Skipf("compares with the texts of Redis 7.0, the redis-server of the PATH is %s", v)
	}
}

// olderNames maps options that servers before 7.0 do not know to their older names, or to
// "" when such servers do not need them.
var olderNames = map[string]string{
	"--enable-debug-command": "",
	"--busy-reply-threshold": "--lua-time-limit",
}

// known adapts a command line to this version.
func (v Version) known(args []string) []string {
	if v.AtLeast(7, 0) {
		return args
	}
	var list []string
	for i := 0; i < len(args); i++ {
		older, renamed := olderNames[args[i]]
		switch {
		case !renamed:
			list = append(list, args[i])
		case older == "":
			i++ // skip its value
		default:
			list = append(list, older)
		}
	}
	return list
}

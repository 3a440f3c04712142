package resptest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
)

// NewerPath returns the path of the Redis 8.0 server that `make test-deps` downloads. It looks
// in $CODIS_TEST_SERVERS, which defaults to bin/servers in the source tree.
func NewerPath() (string, error) {
	dir := os.Getenv("CODIS_TEST_SERVERS")
	if dir == "" {
		_, source, _, _ := runtime.Caller(0)
		dir = filepath.Join(filepath.Dir(source), "..", "..", "..", "bin", "servers")
	}
	path, err := exec.LookPath(filepath.Join(dir, "redis-8.0", "redis-server"))
	if err != nil {
		return "", fmt.Errorf("no Redis 8.0 server (`make test-deps` downloads it on Debian): %w", err)
	}
	return path, nil
}

// StartNewer is like StartRedis, but starts Redis 8.0. Redis 7.0 rejects that server's DUMP
// payloads, its RDB files and commands such as HSETEX. StartNewer skips the test if Redis 8.0
// is not installed, or if the redis-server on the PATH is too recent to reject them.
//
// Because of the RDB format, an older replica cannot complete a full sync from this server. To
// get such a pair, start this server as a replica of the older one and then swap their roles.
func StartNewer(tb testing.TB, args ...string) *Server {
	tb.Helper()
	Long(tb)
	if v := ServerVersion(tb); v.AtLeast(7, 4) {
		tb.Skipf("needs a redis-server older than 7.4 on the PATH, found %s", v)
	}
	path, err := NewerPath()
	if err != nil {
		Unavailable(tb, "%v", err)
	}
	return startAt(tb, path, args)
}

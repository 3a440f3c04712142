package resptest

import (
	"os"
	"path/filepath"
	"testing"
)

// SearchModule returns the path of RediSearch 1.2, which `make newer-server` unpacks.
func SearchModule(tb testing.TB) string {
	tb.Helper()
	Long(tb)
	path := filepath.Join(os.Getenv("CODIS_TEST_SERVERS"), "redisearch/root/usr/lib/redis/modules/redisearch.so")
	if _, err := os.Stat(path); err != nil {
		Unavailable(tb, "needs RediSearch; run the tests with make test-all: %v", err)
	}
	return path
}

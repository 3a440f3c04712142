package cli

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckNodeDir(t *testing.T) {
	for name, want := range map[string]bool{"node.db": true, "servers": true, "redis.conf": false} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := checkNodeDir(dir); (err == nil) != want {
			t.Errorf("a directory with %s: got %v", name, err)
		}
	}
}

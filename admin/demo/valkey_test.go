package demo

import (
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestServerLookup(t *testing.T) {
	bin := t.TempDir()
	t.Setenv("PATH", bin)
	// Valkey is used while it is the only server. Once both are installed, Redis is preferred.
	for _, name := range []string{"valkey-server", "redis-server"} {
		want := filepath.Join(bin, name)
		if err := os.WriteFile(want, nil, 0o700); err != nil {
			t.Fatal(err)
		}
		d := &demo{Options: Options{Shape: Shape{Port: 8300, Nodes: 1, Groups: 1}, Dir: t.TempDir(), Out: io.Discard}, ports: holder{}}
		err := d.prepare()
		d.ports.releaseAll()
		if err != nil || d.RedisServer != want {
			t.Errorf("got %q, %v, want %q", d.RedisServer, err, want)
		}
	}
}

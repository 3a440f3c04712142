package demo

import (
	"context"
	"os"
	"path/filepath"

	"codis/admin/demo/child"
)

// startExternal starts an unmanaged Redis server. It is used if the demo directory is from an earlier release, or if there are too
// few nodes to manage the servers. The cluster saves the server's role in its config file.
func (d *demo) startExternal(ctx context.Context, addr string) error {
	dir := filepath.Join(d.Dir, "redis-"+portOf(addr))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	conf, err := os.OpenFile(filepath.Join(dir, "redis.conf"), os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	conf.Close()
	d.ports.release(addr)
	env := []string{"LC_ALL=C"} // a server exits if the user's locale is not installed
	return d.launch(ctx, addr, child.Spec{Name: "redis-server " + portOf(addr), Path: d.RedisServer, Env: env, Args: []string{
		conf.Name(), "--port", portOf(addr), "--bind", "127.0.0.1", "--dir", dir, "--save", "", "--appendonly", "yes", "--repl-diskless-sync-delay", "0",
	}})
}

package lab

import (
	"context"
	"os"
	"path/filepath"
	"strconv"

	"codis/admin/demo/child"
	"codis/testdata/lab/launch"
)

// Redis is a redis-server that can be killed and restarted with the same port and directory.
type Redis = launch.Redis

// RedisSpec describes how to start a redis-server.
type RedisSpec struct {
	// Name identifies the server in logs and errors, for example "redis 1".
	Name string
	// Path is the path of the server executable.
	Path string
	// Dir is the parent of the server's data directory. The default is the Lab's directory.
	Dir string
	// From is a directory whose files are copied into the data directory before the first start.
	From string
	// NoConf starts the server without a configuration file, so that CONFIG REWRITE fails.
	NoConf bool
	// More holds additional command-line arguments. Persistence is off unless they enable it.
	More []string
}

// StartRedis starts a redis-server and waits until it replies to PING.
func (l *Lab) StartRedis(ctx context.Context, s RedisSpec) (*Redis, error) {
	port, err := FreePort()
	if err != nil {
		return nil, err
	}
	if s.Dir == "" {
		s.Dir = l.Dir
	}
	dir := filepath.Join(s.Dir, "redis-"+strconv.Itoa(port))
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	if s.From != "" {
		if err := os.CopyFS(dir, os.DirFS(s.From)); err != nil {
			return nil, err
		}
	}
	args := append([]string{"--maxclients", "12000", "--daemonize", "no"}, s.More...)
	r := launch.NewRedis(l.group, child.Spec{Name: s.Name, Path: s.Path, Args: args, Log: l.LogPath(s.Name)}, dir, port)
	if !s.NoConf {
		if err := r.CreateConf(); err != nil {
			return nil, err
		}
	}
	return r, r.Start(ctx)
}

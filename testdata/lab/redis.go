package lab

import (
	"context"
	"os"
	"path/filepath"
	"strconv"

	"codis/admin/demo/child"
)

// Redis is a redis-server that can be killed and restarted with the same port and directory.
type Redis struct {
	*child.Process
	Addr string
	Port int
	// Conf is the path of the configuration file. It is empty if RedisSpec.NoConf is set.
	Conf string
	// Dir is the data directory.
	Dir string

	lab  *Lab
	spec child.Spec
}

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
	r := &Redis{lab: l, Addr: Address(port), Port: port, Dir: dir, spec: child.Spec{Name: s.Name, Path: s.Path, Args: append([]string{
		"--port", strconv.Itoa(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir", dir,
		"--maxclients", "12000", "--daemonize", "no", "--repl-diskless-sync-delay", "0",
	}, s.More...)}}
	if !s.NoConf {
		r.Conf = filepath.Join(dir, "redis.conf")
		if err := os.WriteFile(r.Conf, nil, 0o600); err != nil {
			return nil, err
		}
		r.spec.Args = append([]string{r.Conf}, r.spec.Args...)
	}
	return r, r.Start(ctx)
}

// Start starts or restarts the process and waits until it replies to PING.
func (r *Redis) Start(ctx context.Context) (err error) {
	r.Process, err = r.lab.Launch(ctx, r.Addr, r.spec)
	return err
}

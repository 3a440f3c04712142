// Package launch starts Redis servers and waits for processes to become ready. It is the part of lab that does not depend on the
// cluster's packages, so that their tests can use it through resptest.
package launch

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"codis/admin/demo/child"
	"codis/router/resp"
)

// Timeout bounds a start. It is generous because the tests of several packages share a machine.
const Timeout = 30 * time.Second

// Redis is a redis-server that can be killed and restarted with the same port and directory.
type Redis struct {
	*child.Process
	// Addr is "127.0.0.1:Port".
	Addr string
	Port int
	// Dir is the data directory.
	Dir string
	// Conf is the path of the configuration file, or empty.
	Conf string
	// Spec describes the process. Its Args override the configuration file and the defaults, under which persistence is off and a
	// full sync starts without Redis 7's five-second delay.
	Spec child.Spec

	group *child.Group
}

// NewRedis prepares a server without starting it.
func NewRedis(group *child.Group, spec child.Spec, dir string, port int) *Redis {
	return &Redis{Addr: "127.0.0.1:" + strconv.Itoa(port), Port: port, Dir: dir, Spec: spec, group: group}
}

// CreateConf gives the server an empty configuration file, which CONFIG REWRITE needs.
func (r *Redis) CreateConf() error {
	r.Conf = filepath.Join(r.Dir, "redis.conf")
	return os.WriteFile(r.Conf, nil, 0o600)
}

// Start starts or restarts the process and waits until it replies to PING.
func (r *Redis) Start(ctx context.Context) error {
	spec := r.Spec
	spec.Args = append([]string{"--port", strconv.Itoa(r.Port), "--bind", "127.0.0.1", "--dir", r.Dir,
		"--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0"}, spec.Args...)
	if r.Conf != "" {
		spec.Args = slices.Insert(spec.Args, 0, r.Conf)
	}
	p, err := r.group.Start(spec)
	if err != nil {
		return err
	}
	r.Process = p
	return WaitUntil(ctx, p, func() error { return r.ping(ctx) })
}

// Password returns the value of the "--requirepass" argument, if there is one.
func (r *Redis) Password() string {
	if i := slices.Index(r.Spec.Args, "--requirepass"); i >= 0 && i+1 < len(r.Spec.Args) {
		return r.Spec.Args[i+1]
	}
	return ""
}

// ping checks that this process answers, rather than another one that took the port.
func (r *Redis) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: r.Addr, Password: r.Password()})
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err = c.Do(ctx, "PING"); err != nil {
		return err
	}
	info, err := c.Do(ctx, "INFO", "server")
	if pid := resp.ParseInfo(info.Text())["process_id"]; err == nil && pid != strconv.Itoa(r.PID()) {
		return fmt.Errorf("another redis-server, process %s, has the port", pid)
	}
	return err
}

// WaitUntil polls ready until it returns nil. It fails if p exits or Timeout passes.
func WaitUntil(ctx context.Context, p *child.Process, ready func() error) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	for {
		err := ready()
		if err == nil {
			return nil
		}
		select {
		case <-p.Done():
			return errors.New(p.Death())
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", p.Name(), err)
		case <-time.After(10 * time.Millisecond): // there is no readiness notification
		}
	}
}

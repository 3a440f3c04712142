package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/scratch"
	"codis/migrate/audit"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/secure"
)

// eachPart loads one part after the other into a temporary server, and calls read with it.
func (c Config) eachPart(ctx context.Context, p *past, read func(ctx context.Context, group int, t redis.Target, m *meter) error) error {
	for i, part := range p.parts {
		var failures []string
		for _, o := range part.origins {
			loaded := false
			err := c.step(fmt.Sprintf("reading %s, part %d of %d", p.name, i+1, len(p.parts)), func(m *meter) error {
				return c.withServer(ctx, o, func(ctx context.Context, t redis.Target) error {
					loaded = true
					return read(ctx, part.group, t, m)
				})
			})
			if err == nil {
				failures = nil
				p.warn(o.warning)
				break
			} else if loaded || ctx.Err() != nil {
				return err
			}
			where := "on this machine"
			if node := o.load.Source.Node; node != "" {
				where = "on node " + node
			}
			failures = append(failures, fmt.Sprintf("%s: %v", where, err))
		}
		if failures != nil {
			return fmt.Errorf("cannot load part %d of %s: %s", i+1, p.name, strings.Join(failures, "; "))
		}
	}
	return nil
}

// withServer calls work with a temporary server that has loaded an origin's data, and stops the server afterwards.
func (c Config) withServer(ctx context.Context, o origin, work func(context.Context, redis.Target) error) error {
	serve := func(ctx context.Context, r scratch.Request) (status scratch.Status, err error) {
		load := o.load
		load.Request = r
		text, _ := json.Marshal(load) // strings and numbers always encode
		err = c.retry(ctx, &status, "CODIS.REWIND", "LOAD", string(text))
		return status, err
	}
	if o.load.Source.Node == "" {
		dir, err := os.MkdirTemp("", "codis-rewind-*")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		host := scratch.NewHost(scratch.Config{Dir: filepath.Join(dir, "server"), Room: func() int64 { return math.MaxInt64 }, Servers: supervisor.Config{
			Executable: c.Executable, Bind: "127.0.0.1", Host: "127.0.0.1", State: func() (*topology.State, bool) { return topology.NewState(), true },
		}})
		c.tls = secure.Client{}
		serve = func(_ context.Context, r scratch.Request) (scratch.Status, error) {
			return host.Serve(r, func() (scratch.Files, error) { return o.files, nil }), nil
		}
	}
	request := o.load.Request
	request.ID = rand.Text()
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), scratch.Lease)
		defer cancel()
		_, _ = serve(ctx, scratch.Request{ID: request.ID, Done: true}) // otherwise its lease expires
	}()
	renew := func(ctx context.Context) (scratch.Status, error) {
		status, err := serve(ctx, request)
		if err == nil && status.Error != "" {
			err = errors.New(status.Error)
		}
		return status, err
	}
	status, err := awaitServer(ctx, renew)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var renewing sync.WaitGroup
	defer renewing.Wait()
	defer cancel(nil)
	renewing.Go(func() {
		for period.Sleep(ctx, scratch.Lease/10) == nil {
			if _, err := renew(ctx); err != nil {
				cancel(err)
			}
		}
	})
	c.Auth = topology.Credentials{Password: status.Password}
	if err = c.send(ctx, o, c.target(status.Addr)); err == nil {
		err = work(ctx, c.target(status.Addr))
	}
	if err != nil && ctx.Err() == nil { // if the server has stopped, its host knows why
		_, stopped := renew(ctx)
		return cmp.Or(stopped, err)
	}
	return cmp.Or(context.Cause(ctx), err)
}

// awaitServer waits until a temporary server has loaded its files. If the host is busy with another rewind's server, awaitServer waits
// long enough for that server's lease to expire, in case the other rewind was killed.
func awaitServer(ctx context.Context, renew func(context.Context) (scratch.Status, error)) (scratch.Status, error) {
	for start := time.Now(); ; {
		status, err := renew(ctx)
		if err != nil || status.Addr != "" {
			return status, err
		}
		if status.Busy && time.Since(start) > scratch.Lease*3/2 {
			return status, errors.New("another rewind is using its temporary server")
		}
		if err := period.Sleep(ctx, min(slowPoll, fastPoll+time.Since(start)/10)); err != nil {
			return status, err
		}
	}
}

// send loads a backup's file onto a temporary server, if the origin has one.
func (c Config) send(ctx context.Context, o origin, t redis.Target) error {
	conn, err := redis.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer conn.Close()
	if o.file == nil {
		return nil
	}
	s := &server{target: t, file: o.file, replID: make([]byte, 20), staging: true}
	if s.before, err = audit.Read(ctx, conn); err != nil {
		return err
	}
	if err := cmp.Or(rdb.CheckVersion(ctx, conn, o.file.format.Version), s.saveSettings(ctx, conn)); err != nil {
		return err
	}
	if conn.Secured() && t.TLS.Cert == "" {
		c.reportf("%s", unencrypted)
	}
	if s.feed, err = newFeed(t.Addr); err != nil {
		return err
	}
	defer s.feed.close()
	return s.load(ctx, o.path, new(meter))
}

package proxy_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	redigo "github.com/gomodule/redigo/redis"
	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// driver sends pipelines of SET and GET commands through one client library.
type driver interface {
	set(ctx context.Context, pairs []pair) error
	get(ctx context.Context, keys []pair) ([]string, error)
	close()
}

type pair struct{ key, value string }

// TestClientLibraries runs each client library against every node.
func TestClientLibraries(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 3, []string{one.Addr}, []string{two.Addr})
	drivers := map[string]func(addr string) (driver, error){
		"go-redis": newGoRedis, "rueidis": newRueidis, "redigo": newRedigo,
	}
	for name, open := range drivers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := nodetest.Within(t, nodetest.Timeout)
			const n = 1000
			for i, addr := range c.Addrs() {
				d, err := open(addr)
				nodetest.Must(t, err)
				defer d.close()
				pairs := make([]pair, n)
				for j := range pairs {
					pairs[j].key = fmt.Sprintf("%s:%d:%d", name, i, j)
					pairs[j].value = "value of " + pairs[j].key
				}
				if err := d.set(ctx, pairs); err != nil {
					t.Fatalf("node %d: %v", i+1, err)
				}
				got, err := d.get(ctx, pairs)
				if err != nil {
					t.Fatalf("node %d: %v", i+1, err)
				}
				for j := range pairs {
					if got[j] != pairs[j].value {
						t.Fatalf("node %d: key %s: got %q", i+1, pairs[j].key, got[j])
					}
				}
			}
		})
	}
}

// TestLibraryDuringMigrations runs the go-redis program of `make clients` while all slots migrate back and forth.
func TestLibraryDuringMigrations(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	program := filepath.Join(t.TempDir(), "client")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, nodetest.Root+"testdata/clients/go-redis").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}, []string{resptest.StartRedis(t).Addr})
	run := exec.CommandContext(t.Context(), program)
	run.Env = append(os.Environ(), "ADDR="+c.Addr(0), "SECONDS_EACH=4")
	var out []byte
	exited := make(chan error, 1)
	go func() {
		var err error
		out, err = run.CombinedOutput()
		exited <- err
	}()
	for i := 0; len(exited) == 0; i++ {
		job := nodetest.Do(t, c.Addr(0), "CODIS.MIGRATE", "0", "1023", fmt.Sprint(1+i%2)).Int
		nodetest.WaitDone(t, c.Addr(0), job)
	}
	if err := <-exited; err != nil || bytes.Contains(out, []byte(" 0 jobs")) {
		t.Fatalf("%v: %s", err, out)
	}
}

type goRedis struct{ *goredis.Client }

func newGoRedis(addr string) (driver, error) {
	return goRedis{goredis.NewClient(&goredis.Options{Addr: addr, Protocol: 2})}, nil
}

func (d goRedis) set(ctx context.Context, pairs []pair) error {
	_, err := d.Pipelined(ctx, func(p goredis.Pipeliner) error {
		for _, kv := range pairs {
			p.Set(ctx, kv.key, kv.value, 0)
		}
		return nil
	})
	return err
}

func (d goRedis) get(ctx context.Context, keys []pair) ([]string, error) {
	cmds, err := d.Pipelined(ctx, func(p goredis.Pipeliner) error {
		for _, kv := range keys {
			p.Get(ctx, kv.key)
		}
		return nil
	})
	values := make([]string, len(cmds))
	for i, cmd := range cmds {
		values[i] = cmd.(*goredis.StringCmd).Val()
	}
	return values, err
}

func (d goRedis) close() { d.Client.Close() }

type rueidisDriver struct{ rueidis.Client }

func newRueidis(addr string) (driver, error) {
	client, err := rueidis.NewClient(rueidis.ClientOption{
		InitAddress: []string{addr}, AlwaysRESP2: true, DisableCache: true, ForceSingleClient: true,
	})
	return rueidisDriver{client}, err
}

func (d rueidisDriver) set(ctx context.Context, pairs []pair) error {
	cmds := make(rueidis.Commands, len(pairs))
	for i, kv := range pairs {
		cmds[i] = d.B().Set().Key(kv.key).Value(kv.value).Build()
	}
	for _, r := range d.DoMulti(ctx, cmds...) {
		if err := r.Error(); err != nil {
			return err
		}
	}
	return nil
}

func (d rueidisDriver) get(ctx context.Context, keys []pair) ([]string, error) {
	cmds := make(rueidis.Commands, len(keys))
	for i, kv := range keys {
		cmds[i] = d.B().Get().Key(kv.key).Build()
	}
	values := make([]string, len(keys))
	for i, r := range d.DoMulti(ctx, cmds...) {
		var err error
		if values[i], err = r.ToString(); err != nil {
			return nil, err
		}
	}
	return values, nil
}

func (d rueidisDriver) close() { d.Close() }

type redigoDriver struct{ redigo.Conn }

func newRedigo(addr string) (driver, error) {
	conn, err := redigo.Dial("tcp", addr)
	return redigoDriver{conn}, err
}

func (d redigoDriver) set(_ context.Context, pairs []pair) error {
	for _, kv := range pairs {
		if err := d.Send("SET", kv.key, kv.value); err != nil {
			return err
		}
	}
	_, err := d.Do("")
	return err
}

func (d redigoDriver) get(_ context.Context, keys []pair) ([]string, error) {
	for _, kv := range keys {
		if err := d.Send("GET", kv.key); err != nil {
			return nil, err
		}
	}
	return redigo.Strings(d.Do(""))
}

func (d redigoDriver) close() { d.Conn.Close() }

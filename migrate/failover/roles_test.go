package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/raftstore/topology/topologytest"
	"codis/router/resp/resptest"
)

// holdProxy is a TCP proxy that delays the first connection that sends a given string, until free is called.
type holdProxy struct {
	addr string
	held chan struct{} // closed when the string arrives
	// free releases the connection. It is idempotent.
	free func()
}

// waitHeld waits until a connection is being delayed.
func (p *holdProxy) waitHeld(tb testing.TB) {
	tb.Helper()
	select {
	case <-p.held:
	case <-time.After(resptest.Patience):
		tb.Fatal("what is to be held back has not come")
	}
}

func newHoldProxy(tb testing.TB, to, trigger string) *holdProxy {
	tb.Helper()
	free := make(chan struct{})
	p := &holdProxy{held: make(chan struct{}), free: sync.OnceFunc(func() { close(free) })}
	var once sync.Once
	inspect := observer(func(data []byte) {
		if bytes.Contains(data, []byte(trigger)) {
			once.Do(func() { close(p.held); <-free })
		}
	})
	p.addr = resptest.StartScripted(tb, resptest.Script{Greet: func(client net.Conn) bool {
		resptest.Forward(client, io.TeeReader(client, inspect), to)
		return false
	}}).Addr
	tb.Cleanup(p.free)
	return p
}

// observer is a writer that passes its input to a function.
type observer func(data []byte)

func (o observer) Write(data []byte) (int, error) {
	o(data)
	return len(data), nil
}

// TestDelayedRoleChangeIsFenced delivers a deposed leader's REPLICAOF after the next leader has promoted the server. It must have
// no effect, whereas without fencing it wipes the master (SAFETY F3).
func TestDelayedRoleChangeIsFenced(t *testing.T) {
	t.Parallel()
	for _, mutant := range []bool{false, true} {
		t.Run(fmt.Sprintf("mutant %v", mutant), func(t *testing.T) {
			t.Parallel()
			old := resptest.StartRedis(t)
			server := old.StartReplica(t)
			proxy := newHoldProxy(t, server.Addr, "REPLICAOF")
			c := dialTarget(t, redis.Target{Addr: proxy.addr})
			defer c.Close()
			late := make(chan error, 1)
			go func() { // exits when the role change returns
				o := roleChange{epoch: 10, follow: &redis.Target{Addr: old.Addr}}
				if !mutant {
					late <- o.run(t.Context(), c)
					return
				}
				cmds, _ := o.commands() // skips WATCH
				_, err := c.Pipeline(t.Context(), cmds...)
				late <- err
			}()
			proxy.waitHeld(t)
			if err := changeRole(t, server, roleChange{epoch: 20}); err != nil {
				t.Fatal(err)
			}
			server.Do(t, "SET", "k", "acknowledged")
			proxy.free()
			err := <-late
			if !mutant {
				if !errors.Is(err, errFenced) {
					t.Errorf("the late order: %v", err)
				}
				server.Want(t, "acknowledged", "GET", "k")
				return
			}
			resptest.WaitFor(t, "the mutant to do its harm", func() bool {
				now, err := redis.AskReplication(t.Context(), server.Client(t))
				return err == nil && now.Role == redis.RoleReplica && now.LinkUp
			})
			if got := server.Do(t, "EXISTS", "k"); got != "0" {
				t.Error("the mutant was harmless")
			}
		})
	}
}

func changeRole(tb testing.TB, s *resptest.Server, o roleChange) error {
	tb.Helper()
	c := dialTarget(tb, redis.Target{Addr: s.Addr})
	defer c.Close()
	return o.run(tb.Context(), c)
}

// TestRoleChanges checks that servers apply only the highest epoch, also when they are out of memory or lack the key, and that a
// deposed leader sends nothing.
func TestRoleChanges(t *testing.T) {
	t.Parallel()
	a, b := resptest.StartRedis(t), resptest.StartRedis(t)
	must := func(what string, s *resptest.Server, o roleChange, want error) {
		t.Helper()
		if err := changeRole(t, s, o); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", what, err, want)
		}
	}
	must("promote a", a, roleChange{epoch: 5}, nil)
	a.Want(t, "5", "GET", fence.GroupKey)
	must("an earlier promotion", a, roleChange{epoch: 4}, errFenced)
	must("an earlier promotion to follow", a, roleChange{epoch: 4, follow: &redis.Target{Addr: b.Addr}}, errFenced)
	must("the same once more", a, roleChange{epoch: 5}, nil)
	must("b follows a", b, roleChange{epoch: 5, follow: &redis.Target{Addr: a.Addr}}, nil)
	resptest.WaitFor(t, "the key at b", func() bool { return b.Do(t, "GET", fence.GroupKey) == "5" })
	must("b has it from a", b, roleChange{epoch: 4, follow: &redis.Target{Addr: a.Addr}}, errFenced)
	deposed := errors.New("deposed")
	must("deposed leader", b, roleChange{epoch: 6, confirm: func(context.Context) error { return deposed }}, deposed)
	must("nothing was sent then", b, roleChange{epoch: 6, confirm: func(context.Context) error { return deposed }}, errUnsent)
	a.Do(t, "FLUSHALL")
	must("missing key", a, roleChange{epoch: 5}, nil)
	must("b is promoted", b, roleChange{epoch: 7}, nil)
	// A server that is out of memory must still accept the role change.
	a.Do(t, "CONFIG", "SET", "maxmemory", "1")
	table := &memory{Memory: topologytest.New(t)}
	table.Must(topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: b.Addr}, {Addr: a.Addr}}})
	r := newReconciler(&Controller{cfg: DefaultConfig(), store: table, log: slog.New(slog.DiscardHandler)}, 1)
	c := dialTarget(t, redis.Target{Addr: a.Addr})
	defer c.Close()
	if err := r.replicateFrom(t.Context(), c, 1, redis.Target{Addr: b.Addr}, topology.Credentials{}, 8); err != nil {
		t.Errorf("a full server: %v", err)
	}
	if limit := a.Setting(t, "maxmemory"); limit != "1" || mustInspect(t, redis.Target{Addr: a.Addr}).Role != redis.RoleReplica {
		t.Errorf("a full server has not obeyed, or has maxmemory %s", limit)
	}
}

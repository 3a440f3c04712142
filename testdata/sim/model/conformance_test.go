package model_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/sim/model"
	"codis/testdata/sim/network"
)

// A script has one line per command: a connection, such as "a" or "a2" for two connections to server a, and the arguments. An
// argument "@b" is the host and port of server b. Other lines are "restart a", "show a", and "await a field:value".
var scripts = map[string]string{
	"keys": `a SET k v; a SET k w XX; a SET absent w XX; a GET k; a GET absent; a MSET x left y right; a EXISTS x y absent; a MGET x absent; a GETRANGE x 0 1
		a GETRANGE x 0 -1; a GETRANGE absent 0 5; a TYPE x; a TYPE absent; a PTTL x; a PTTL absent; a PERSIST x; a DUMP x; a DUMP absent
		a RESTORE x 0 junk; a RESTORE z 0 junk; a RENAME x z; a RENAME x z; a UNLINK z absent; a DEL y; a SCAN 0 COUNT 100; a SELECT 3; a GET k; a DBSIZE; a SELECT 16; a GET
		a MEMORY USAGE absent; a HKEYS absent; a FUNCTION LIST; a FUNCTION DUMP; a MODULE LIST; a PUBSUB NUMSUB c; a HPEXPIRETIME k; a PING; show a`,
	"sets": `a SADD s a b a; a SADD s b; a SISMEMBER s a; a SISMEMBER s c; a SREM s a c; a SSCAN s 0 COUNT 10; a SREM s b; a EXISTS s; a SSCAN s 0; show a`,
	"transactions": `a EXEC; a DISCARD; a WATCH k; a2 SET k v; a MULTI; a SET k w; a EXEC; a WATCH k; a MULTI; a SET k w; a GET k; a EXEC
		a MULTI; a PSYNC ? -1; a SET k x; a EXEC; a GET k; a WATCH k; a UNWATCH; a2 DEL k; a MULTI; a WAIT 1 0; a EXEC
		a EVAL return(redis.call('GET',KEYS[1])) 1 k; a EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 k v; a EVAL return{ok='KEPT'} 0; a EVAL return(7) 0`,
	"users": `a AUTH secret; a ACL SETUSER u on >one +ping; a2 AUTH u two; a2 AUTH u one; a2 PING; a2 GET k; a ACL SETUSER u resetpass; a2 PING; a3 AUTH u one
		a ACL USERS; a CONFIG SET requirepass secret; a PING; a4 PING; a4 AUTH wrong; a4 AUTH secret; a CONFIG GET requirepass; a ACL DELUSER u; a2 PING
		a ACL SETUSER u on >one +ping; a CONFIG REWRITE; restart a; a PING; a AUTH u one; a2 AUTH secret; a2 CLIENT KILL USER u; a PING`,
	"failover": `a SET k v; show a; b REPLICAOF @a; await b master_link_status:up; a SET k w; a WAIT 1 0; show a; show b; b GET k; b SET k x; b WAIT 1 1; b REPLICAOF @a
		c REPLICAOF @a; await c master_link_status:up; a MULTI; a SET m n; a SET o p; a EXEC; a PUBLISH c m; a WAIT 2 0; show a
		b MULTI; b REPLICAOF NO ONE; b EVAL return(redis.call('SET',KEYS[1],'e')) 1 epoch; b EXEC; await a connected_slaves:1; show b
		c REPLICAOF @b; await c master_link_status:up; b SET later v; b WAIT 1 0; show c; c GET epoch
		a SET lost v; a WATCH lost; a2 REPLICAOF @b; await a master_link_status:up; a MULTI; a EXEC; a GET lost; b SET last v; b WAIT 2 0; show a; show b`,
	"switchover": `b REPLICAOF @a; await b master_link_status:up; a SET k v; a WAIT 1 0; a CLIENT PAUSE 5000 WRITE; a GET k; b REPLICAOF NO ONE; a REPLICAOF @b
		a CLIENT UNPAUSE; await a master_link_status:up; b SET k w; b WAIT 1 0; show a; show b; b CLIENT KILL TYPE replica; b SET k x; b WAIT 1 0; show a; show b`,
	"restart": `b REPLICAOF @a; await b master_link_status:up; await b aof_rewrite_in_progress:0; a SET k v; a SELECT 2; a SET other v; a WAIT 1 0; b CONFIG REWRITE
		a ACL SETUSER default off; restart b; await b loading:0; show b; b GET k; b PSYNC ? -1; restart a; await b master_link_status:up; show a; show b
		b REPLICAOF 127.0.0.1 0; await a connected_slaves:0; show b; b REPLICAOF NO ONE; show b`,
}

// shown lists the INFO fields that are compared.
var shown = strings.Fields(`role master_link_status master_sync_in_progress slave_repl_offset slave_priority connected_slaves master_replid master_replid2
	master_repl_offset second_repl_offset repl_backlog_active repl_backlog_first_byte_offset sync_full aof_enabled maxmemory maxmemory_policy db0 db2 db3`)

// generated returns random writes, transactions and changes of the master.
func generated(seed uint64) string {
	r, master, replica := rand.New(rand.NewPCG(seed, 0)), "a", "b"
	lines := []string{"b REPLICAOF @a; await b master_link_status:up"}
	for range 60 {
		k := fmt.Sprint("k", r.IntN(4))
		line := []string{"M SET K v", "M SET K w XX", "M DEL K", "M MSET K v k0 w", "M SELECT 0", "M SELECT 2", "M PUBLISH K m", "R GET K", "M MULTI; M SET K x; M UNLINK k1; M EXEC",
			"M EVAL redis.call('SET',KEYS[1],'v')return(redis.call('DEL',KEYS[1])) 1 K", "M MULTI; M SET K y; M EXEC", "swap"}[r.IntN(12)]
		if line == "swap" {
			line = "R REPLICAOF NO ONE; M REPLICAOF @R; await M master_link_status:up"
		}
		line = strings.NewReplacer("@R", "@"+replica, " K", " "+k, "M ", master+" ", "R ", replica+" ").Replace(line)
		if strings.Contains(line, "NO ONE") {
			master, replica = replica, master
		}
		lines = append(lines, line, fmt.Sprintf("%s SET sync v; %[1]s WAIT 1 0; show a; show b", master))
	}
	return strings.Join(lines, "\n")
}

// TestConformance runs each script against model servers and real ones, and compares the replies.
func TestConformance(t *testing.T) {
	resptest.Long(t)
	resptest.Reference(t) // the model has the replication offsets of that version
	for seed := range uint64(3) {
		scripts[fmt.Sprint("seed ", seed)] = generated(seed)
	}
	for name, script := range scripts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var got []string
			synctest.Test(t, func(t *testing.T) { got = run(t, script, modelServers(t)) })
			want := run(t, script, realServers(t))
			for i := range want {
				if got[i] != want[i] {
					t.Fatalf("%s\nmodel: %s\nreal:  %s", strings.Join(want[max(0, i-5):i], "\n"), got[i], want[i])
				}
			}
		})
	}
}

// TestRealServerLoadsTheAOF checks the model's files.
func TestRealServerLoadsTheAOF(t *testing.T) {
	resptest.Needs(t, 7, 0)
	real := realServers(t)
	synctest.Test(t, func(t *testing.T) {
		modelled := modelServers(t)
		modelled.dir = real.dir
		run(t, "a SET base "+strings.Repeat("long", 20)+"; a BGREWRITEAOF; await a aof_rewrite_in_progress:0; a SELECT 2; a MSET k v l w", modelled)
	})
	got := run(t, "a GETRANGE base 0 3; a SELECT 2; a GET l", real)
	if want := []string{`a GETRANGE base 0 3: "long"`, `a SELECT 2: "OK"`, `a GET l: "w"`}; !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

// servers starts servers with a config file, and connects to them.
type servers struct {
	ctx   context.Context
	dir   string
	ports map[string]int
	start func(conf string) (kill func())
}

func modelServers(t *testing.T) *servers {
	host, zero := network.New(1).Boot("127.0.0.1", ""), func() time.Duration { return 0 }
	t.Cleanup(func() { time.Sleep(time.Minute) })
	return &servers{resp.WithNetwork(t.Context(), host.Spawn()), t.TempDir(), map[string]int{"a": 1, "b": 2, "c": 3}, func(conf string) func() {
		s, err := model.Start(model.Machine{Host: host, Skew: zero, SyncDelay: zero, Unknown: func(args []string) { t.Errorf("the model lacks %q", args) }}, conf)
		if err != nil {
			t.Fatal(err)
		}
		return s.Kill
	}}
}

func realServers(t *testing.T) *servers {
	ports := map[string]int{"a": resptest.FreePort(t), "b": resptest.FreePort(t), "c": resptest.FreePort(t)}
	return &servers{t.Context(), t.TempDir(), ports, func(conf string) func() {
		cmd := exec.Command("redis-server", conf)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
	}}
}

var replicationID = regexp.MustCompile(`\b[0-9a-f]{40}\b`)

// run returns one line per command. It numbers the replication IDs, and keeps only the code of an error.
func run(t *testing.T, script string, all *servers) (transcript []string) {
	conns, kills, ids := map[string]*resp.Client{}, map[string]func(){}, []string{strings.Repeat("0", 40)}
	addr := func(name string) string { return fmt.Sprint("127.0.0.1:", all.ports[name[:1]]) }
	until := func(what string, done func() bool) {
		for began := time.Now(); !done(); time.Sleep(5 * time.Millisecond) { // poll, because Redis sends no notification
			if time.Since(began) > time.Minute {
				t.Fatalf("timed out waiting for %s", what)
			}
		}
	}
	start := func(name string) {
		conf := filepath.Join(all.dir, name, "redis.conf")
		if kills[name] == nil {
			text := fmt.Sprintf("port %d\nbind 127.0.0.1\ndir %q\nappendonly yes\nappendfsync always\nsave \"\"\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 3600\n", all.ports[name], filepath.Dir(conf))
			if os.MkdirAll(filepath.Dir(conf), 0o700) != nil || os.WriteFile(conf, []byte(text), 0o600) != nil {
				t.Fatalf("cannot write %s", conf)
			}
		}
		kills[name] = all.start(conf)
		until("server "+name, func() bool {
			c, err := resp.Dial(all.ctx, resp.ClientOptions{Addr: addr(name)})
			if err != nil {
				return false
			}
			defer c.Close()
			_, err = c.Do(all.ctx, "PING")
			return err == nil || strings.Contains(err.Error(), "NOAUTH")
		})
	}
	do := func(name string, args ...string) (reply resp.Reply, err error) {
		if conns[name] == nil {
			conns[name], err = resp.Dial(all.ctx, resp.ClientOptions{Addr: addr(name), Timeout: time.Minute})
		}
		if err != nil {
			t.Fatal(err)
		}
		return conns[name].Do(all.ctx, args...)
	}
	for _, name := range []string{"a", "b", "c"} {
		start(name)
		defer func() { kills[name]() }()
	}
	for line := range strings.FieldsFuncSeq(script, func(r rune) bool { return r == ';' || r == '\n' }) {
		args, result := strings.Fields(line), ""
		switch args[0] {
		case "restart":
			kills[args[1]]()
			start(args[1])
			for name, c := range conns {
				if name[:1] == args[1] {
					c.Close()
					delete(conns, name)
				}
			}
		case "await":
			until(line, func() bool { reply, _ := do(args[1], "INFO"); return strings.Contains(reply.Text(), args[2]) })
		case "show":
			var info map[string]string
			until(line, func() bool { // a replica that its master refuses shows a sync at each attempt
				reply, _ := do(args[1], "INFO")
				info = resp.ParseInfo(reply.Text())
				return info["master_sync_in_progress"] != "1"
			})
			for _, field := range shown {
				result += " " + field + ":" + info[field]
			}
			result += fmt.Sprint(" never up:", info["master_link_down_since_seconds"] == "-1")
		default:
			result = describe(do(args[0], expand(args[1:], addr)...))
		}
		transcript = append(transcript, strings.Join(args, " ")+": "+replicationID.ReplaceAllStringFunc(result, func(id string) string {
			if !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
			return fmt.Sprint("id", slices.Index(ids, id))
		}))
	}
	for _, c := range conns {
		c.Close()
	}
	return transcript
}

func expand(args []string, addr func(string) string) (out []string) {
	for _, arg := range args {
		if name, isServer := strings.CutPrefix(arg, "@"); isServer {
			host, port, _ := net.SplitHostPort(addr(name))
			out = append(out, host, port)
		} else {
			out = append(out, arg)
		}
	}
	return out
}

func describe(r resp.Reply, err error) string {
	switch {
	case r.Err() != nil:
		return strings.Fields(string(r.Str))[0]
	case err != nil:
		return "closed"
	case r.IsNil():
		return "nil"
	case r.Kind == resp.KindInteger:
		return fmt.Sprint(r.Int)
	case r.Kind != resp.KindArray:
		return fmt.Sprintf("%q", r.Str)
	}
	var items []string
	for _, item := range r.Array {
		items = append(items, describe(item, nil))
	}
	return fmt.Sprint(items)
}

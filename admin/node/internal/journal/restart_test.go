package journal_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// restart is one power loss in a group with a replica.
type restart struct {
	// cut runs with 1000 keys on both servers, and ends with all machines off.
	cut func(c *cluster, master, replica server)
	// keys is the number of keys in database 0 afterwards, and kept the number of kept copies.
	keys, kept  int
	replicaWins bool
	rollback    bool
}

var restarts = map[string]restart{
	"empty base file": {keys: 1000, kept: 1, replicaWins: true, cut: func(c *cluster, master, replica server) {
		c.rewrite(master)
		c.quiesce(master, replica)
		c.powerOff()
		nodetest.Must(c.T, os.Truncate(master.files("base")[0], 0))
	}},
	"hole in the base file": {keys: 1000, kept: 1, replicaWins: true, cut: func(c *cluster, master, replica server) {
		c.rewrite(master)
		c.quiesce(master, replica)
		c.powerOff()
		text := []byte(nodetest.ReadFile(c.T, master.files("base")[0]))
		clear(text[4096:8192])
		nodetest.Must(c.T, os.WriteFile(master.files("base")[0], text, 0o600))
	}},
	"length that swallows the file": {keys: 1001, kept: 1, replicaWins: true, cut: func(c *cluster, master, replica server) {
		c.do("SET", "long", strings.Repeat("v", 100_000))
		c.garble(master, replica, "$100000", "$900000")
	}},
	"garbled command": {keys: 1001, kept: 1, replicaWins: true, cut: func(c *cluster, master, replica server) {
		c.do("HSET", "hash", "f", "v")
		c.garble(master, replica, "HSET\r\n$4\r\nhash", "HSEU\r\n$4\r\nhash")
	}},
	"missing directory": {keys: 1000, replicaWins: true, cut: func(c *cluster, master, _ server) {
		c.powerOff()
		nodetest.Must(c.T, os.RemoveAll(master.dir))
	}},
	"missing directory and journal": {keys: 1000, replicaWins: true, cut: func(c *cluster, master, _ server) {
		c.powerOff()
		nodetest.Must(c.T, errors.Join(os.RemoveAll(master.dir), os.RemoveAll(filepath.Join(c.Nodes[master.node].Dir, "journal"))))
	}},
	"damaged master and stale replica": {keys: 1000, kept: 1, replicaWins: true, rollback: true, cut: func(c *cluster, master, replica server) {
		c.rewrite(master)
		resptest.Freeze(c.T, *replica.PID)
		c.do("SET", "lost", "v")
		c.quiesce(master)
		c.powerOff()
		nodetest.Must(c.T, os.Truncate(master.files("base")[0], 100))
	}},
	"rewrite and flush with a stale replica": {keys: 0, cut: func(c *cluster, master, replica server) {
		resptest.Freeze(c.T, *replica.PID)
		c.Direct(master.Addr, "EVAL", "redis.call('SELECT',1) for i=1,1000 do redis.call('SET','k'..i,i) end", "0")
		c.rewrite(master)
		c.do("FLUSHDB")
		c.powerOff()
	}},
	"cut during a rewrite": {keys: 1002, cut: func(c *cluster, master, replica server) {
		c.Direct(master.Addr, "CONFIG", "SET", "rdb-key-save-delay", "100000")
		c.Direct(master.Addr, "BGREWRITEAOF")
		c.awaitHeartbeat(master, replica)
		resptest.Freeze(c.T, *replica.PID)
		c.do("SET", "a", "v")
		c.do("SET", "b", "v")
		c.powerOff()
	}},
	"zeros on the replica": {keys: 1000, cut: func(c *cluster, _, replica server) {
		c.powerOff()
		appendZeros(c.T, replica.files("incr")[0])
	}},
	"zeros on both": {keys: 1000, cut: func(c *cluster, master, replica server) {
		c.powerOff()
		appendZeros(c.T, master.files("incr")[0])
		appendZeros(c.T, replica.files("incr")[0])
	}},
	"no room for a copy": {keys: 1001, cut: func(c *cluster, master, replica server) {
		c.Run("config set durability-replicas 1 kept-copy-max-bytes 1")
		c.do("SET", "after the heartbeat", "v")
		c.powerOff()
	}},
	"clean restart": {keys: 1001, cut: func(c *cluster, _, _ server) {
		c.do("SET", "after the heartbeat", "v")
		for _, p := range c.Nodes {
			p.Kill()
		}
		for _, p := range c.Nodes {
			nodetest.WantExit(c.T, 0, "", "server", "stop", "--dir", p.Dir)
		}
	}},
	"flush in a script": {keys: 0, cut: func(c *cluster, _, _ server) {
		c.do("EVAL", "redis.call('FLUSHDB')", "0")
		c.powerOff()
	}},
	"torn master": {keys: 1001, replicaWins: true, cut: func(c *cluster, master, _ server) {
		for _, p := range c.Nodes {
			p.Kill()
		}
		conn := nodetest.Connect(c.T, resp.ClientOptions{Addr: master.Addr, Password: c.Password()})
		nodetest.MustDo(c.T, conn, "SET", "torn", "v")
		nodetest.MustDo(c.T, conn, "WAIT", "1", "0")
		c.powerOff()
		path := master.files("incr")[0]
		nodetest.Must(c.T, os.Truncate(path, int64(len(nodetest.ReadFile(c.T, path))-3)))
	}},
}

// garble cuts the power after the next heartbeat, and changes a text in the master's last file.
func (c *cluster) garble(master, replica server, old, replacement string) {
	c.quiesce(master, replica)
	c.powerOff()
	path := master.files("incr")[0]
	nodetest.Must(c.T, os.WriteFile(path, []byte(strings.Replace(nodetest.ReadFile(c.T, path), old, replacement, 1)), 0o600))
}

// TestRestartNeedsNoOperator runs the restarts one after another, each with the files that the previous one has left.
func TestRestartNeedsNoOperator(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 1, 1)
	servers := c.servers()
	for _, name := range slices.Sorted(maps.Keys(restarts)) {
		t.Log(name)
		tt, master, replica := restarts[name], servers[0], servers[1]
		c.do("FLUSHALL")
		nodetest.FillKeys(t, c.addr, 1000)
		c.quiesce(master, replica)
		tt.cut(c, master, replica)
		servers = c.powerOn()
		kept := nodetest.KeptCopies(t, c.addr)
		got := restart{keys: int(c.do("DBSIZE").Int), kept: len(kept), replicaWins: servers[0].ID == replica.ID, rollback: slices.Contains(c.warnings(), "data-rollback")}
		if tt.cut = nil; fmt.Sprint(got) != fmt.Sprint(tt) {
			t.Fatalf("%s: got %+v, want %+v\n%+v\n%s", name, got, tt, kept, c.Run("history"))
		}
		c.do("SET", "writes", "resume")
		c.do("CODIS.CONFIG", "RESET", "durability-replicas", "kept-copy-max-bytes")
		for _, copy := range kept {
			c.do("CODIS.KEPT", "DEL", copy.ID)
		}
		if tt.rollback {
			c.do("CODIS.GROUP", "ACK", "1")
		}
	}
}

// TestKilledMasterIsKeptOnlyWithOtherWrites fails over with writes after the last heartbeat.
func TestKilledMasterIsKeptOnlyWithOtherWrites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 1, 1)
	c.Run("config set kept-copy-max-bytes 1")
	for kept := range 2 {
		servers := c.servers()
		master, replica := servers[0], servers[1]
		c.quiesce(master, replica)
		conn := nodetest.Connect(t, resp.ClientOptions{Addr: master.Addr, Password: c.Password()})
		cmds := [][]string{{"INCR", "replicated"}, {"WAIT", "1", "0"}}
		if kept == 1 {
			cmds = append(cmds, []string{"ACL", "DELUSER", "codis-replica"}, []string{"SET", "lost", "v"})
		}
		_, err := conn.Pipeline(t.Context(), cmds...)
		nodetest.Must(t, err)
		c.PowerOff(master.node)
		c.Await("the failover", func(f admin.Fleet) bool { return nodetest.MasterNode(f, replica.node) != "" })
		c.powerOn()
		if list := nodetest.KeptCopies(t, c.addr); len(list) != kept || kept == 1 && load(t, list[0].Path).Do(t, "GET", "lost") != "v" {
			t.Fatalf("got %+v, want %d copies", list, kept)
		}
	}
}

// TestOnlyCopyIsNotServedEmpty damages the base file of a server without a replica, and restarts it twice.
func TestOnlyCopyIsNotServedEmpty(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 1, 0)
	nodetest.FillKeys(t, c.addr, 10)
	master := c.servers()[0]
	c.rewrite(master)
	c.powerOff()
	nodetest.Must(t, os.Truncate(master.files("base")[0], 0))
	for range 2 {
		c.powerOff()
		for _, p := range c.Nodes {
			p.Start(t)
		}
		c.do("CODIS.CONFIG", "SET", "hold-deadline", "1s")
		nodetest.AwaitWarning(t, c.addr, "master-empty", "are damaged")
	}
	c.Run("group replace 1 " + master.Addr + " --force")
	if c.do("DBSIZE").Int != 0 || len(nodetest.KeptCopies(t, c.addr)) != 1 {
		t.Errorf("got %+v", nodetest.KeptCopies(t, c.addr))
	}
}

// TestLostWritesLeaveAGap damages the only copy of a group in ways that leave a loadable start of its AOF.
func TestLostWritesLeaveAGap(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 1, 0)
	// Base files record whole seconds. A loss from the journal's first second would move its start instead of leaving a gap.
	resptest.WaitFor(t, "the journal's first second to end", func() bool {
		from := c.journal().Groups[0].From
		return from != nil && time.Since(time.UnixMilli(*from)) > 1100*time.Millisecond
	})
	for _, name := range []string{"emptied", "zeroed in the middle"} {
		master := c.servers()[0]
		c.do("SET", "early", name)
		c.rewrite(master)
		c.quiesce(master)
		nodetest.FillKeys(t, c.addr, 1000)
		then, path := c.moment(), master.files("incr")[0]
		c.quiesce(master)
		content := resptest.ReadFile(t, path)
		resptest.WaitFor(t, "the node to see the writes", func() bool {
			marks, _ := filepath.Glob(filepath.Join(c.Nodes[master.node].Dir, "journal", "*", "written"))
			return slices.ContainsFunc(marks, func(mark string) bool {
				size, _ := strconv.Atoi(strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(string(resptest.ReadFile(t, mark))), "2 ")))
				return size >= len(content)
			})
		})
		c.powerOff()
		if copy(content[len(content)/3:], make([]byte, 4096)); name == "emptied" {
			content = nil
		}
		nodetest.Must(t, os.WriteFile(path, content, 0o600))
		nodetest.Must(t, os.WriteFile(filepath.Join(master.dir, "release"), make([]byte, 12), 0o600))
		c.powerOn()
		nodetest.AwaitWarning(t, c.addr, "data-rollback", "damage")
		c.do("CODIS.GROUP", "ACK", "1")
		nodetest.WantGet(t, c.addr, "early", name)
		var nearest []string
		resptest.WaitFor(t, "a refusal with a time", func() bool {
			out, err := c.Exec("rewind --dry-run --to " + then)
			if err == nil {
				t.Fatalf("%s: %s", name, out)
			}
			nearest = regexp.MustCompile(`nearest time that it covers is (\S+Z)`).FindStringSubmatch(out)
			return nearest != nil
		})
		c.rewind("--dry-run", "--to", nearest[1])
		at, _ := time.Parse(time.RFC3339, then)
		if gaps := c.journal().Groups[0].Gaps; !slices.ContainsFunc(gaps, func(g admin.JournalGap) bool { return g.From <= at.UnixMilli() && at.UnixMilli() <= g.Until }) {
			t.Errorf("%s: %s is refused, but in none of the gaps %+v", name, then, gaps)
		}
	}
	nodetest.WantText(t, c.Run("journal"), "files were damaged")
	c.Refuses("rewind --from "+nodetest.KeptCopies(t, c.addr)[0].ID, "is damaged", "nothing was changed")
}

func TestServerRestartsAfterVADDWithCASInAScript(t *testing.T) {
	resptest.Long(t)
	resptest.NeedsRedis(t)
	resptest.Needs(t, 8, 0)
	t.Parallel()
	c := newCluster(t, 1, 0)
	for _, element := range []string{"a", "b", "c"} {
		c.do("EVAL", "return redis.call('vadd', KEYS[1], 'values', 2, 1, 2, ARGV[1], 'cas')", "1", "vectors", element)
	}
	c.quiesce(c.servers()[0])
	c.powerOff()
	for _, p := range c.Nodes {
		p.Start(t)
	}
	if got := c.do("VCARD", "vectors").Int; got != 3 {
		t.Errorf("got %d elements", got)
	}
}

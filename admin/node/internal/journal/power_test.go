package journal_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var (
	seed   = flag.Uint64("seed", 1, "seed of the generated scenarios")
	rounds = flag.Int("rounds", 4, "number of power cuts")
)

// lists is the number of lists in database 1. Each holds the numbers from 1 on, so its length says which writes it has.
const lists = 8

func listName(i int) string { return fmt.Sprint("list:", i) }

// workload appends to the lists, and writes expiring keys to database 0, until stop is called.
type workload struct {
	// acknowledged holds the length of each list.
	acknowledged [lists]int64
	stop         func()
}

func startWorkload(t *testing.T, addr string, random *rand.Rand) *workload {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	w := &workload{stop: func() { cancel(); running.Wait() }}
	appends, others := nodetest.DialNode(t, addr), nodetest.DialNode(t, addr)
	nodetest.MustDo(t, appends, "SELECT", "1")
	running.Go(func() {
		defer appends.Close()
		for i := 0; ctx.Err() == nil; i = (i + 1) % lists {
			r, err := appends.Do(ctx, "EVAL", "return redis.call('RPUSH',KEYS[1],redis.call('LLEN',KEYS[1])+1)", "1", listName(i))
			if err == nil {
				w.acknowledged[i] = r.Int
			}
		}
	})
	running.Go(func() {
		defer others.Close()
		for value := strings.Repeat("x", 3000); ctx.Err() == nil; {
			key := fmt.Sprint("k", random.IntN(2000))
			switch n := random.IntN(3000); n {
			case 0:
				_, _ = others.Do(ctx, "FLUSHDB")
			case 1:
				_, _ = others.Do(ctx, "EVAL", "redis.call('FLUSHDB')", "1", key)
			default:
				_, _ = others.Do(ctx, "SET", key, value, "PX", strconv.Itoa(n))
			}
		}
	})
	return w
}

// damage harms one of a stopped server's files, and describes what it did.
func damage(t *testing.T, v server, random *rand.Rand) string {
	paths := v.files("")
	path := paths[random.IntN(len(paths))]
	text, kind := resptest.ReadFile(t, path), []string{"truncated", "torn", "zero-filled", "zero-padded", "empty", "missing", "all missing", "flipped"}[min(7, random.IntN(11))]
	at := random.IntN(len(text) + 1)
	switch kind {
	case "flipped":
		kind = flip(path, text, random)
	case "truncated":
		text = text[:at]
	case "torn":
		text = text[:max(0, len(text)-random.IntN(20000))]
	case "zero-filled":
		clear(text[at:])
	case "zero-padded":
		text = append(text, make([]byte, 4096)...)
	case "empty":
		text = nil
	case "missing":
		nodetest.Must(t, os.Remove(path))
	case "all missing":
		nodetest.Must(t, os.RemoveAll(filepath.Dir(path)))
	}
	if !strings.HasSuffix(kind, "missing") {
		nodetest.Must(t, os.WriteFile(path, text, 0o600))
	}
	return fmt.Sprintf("%s of group %d: %s is %s", v.Role, v.Group, filepath.Base(path), kind)
}

// flip changes one bit anywhere in a snapshot or manifest, or in the syntax of an AOF. Nothing can detect a change of an argument.
func flip(path string, text []byte, random *rand.Rand) string {
	places := [][]int{{0, len(text)}}
	if strings.HasSuffix(path, ".aof") {
		places = regexp.MustCompile(`(?m)^(\*\d+\r\n\$\d+\r\n[A-Z]{5,}|[*$]\d+)\r\n`).FindAllIndex(text, -1)
	}
	if len(text) == 0 || places == nil {
		return "intact"
	}
	place := places[random.IntN(len(places))]
	at := place[0] + random.IntN(place[1]-place[0])
	text[at] ^= 1 << random.IntN(8)
	return fmt.Sprintf("flipped at %d in %q", at, text[max(0, at-10):min(len(text), at+10)])
}

// lengths returns the lengths of the lists at an address, and checks their content.
func lengths(t *testing.T, addr string) (n [lists]int64) {
	t.Helper()
	c := nodetest.DialNode(t, addr)
	defer c.Close()
	nodetest.MustDo(t, c, "SELECT", "1")
	for i := range n {
		var list resp.Reply
		nodetest.WaitFor(t, "a list", func() (err error) { list, err = c.Do(t.Context(), "LRANGE", listName(i), "0", "-1"); return err })
		for _, element := range list.Array {
			if n[i]++; element.Text() != fmt.Sprint(n[i]) {
				t.Fatalf("%s at %s has %s at position %d", listName(i), addr, element.Text(), n[i])
			}
		}
	}
	return n
}

// disturb starts rewrites, eviction or a migration, and lets a replica fall behind, at random times.
func (c *cluster) disturb(servers []server, random *rand.Rand) (done []string) {
	for range 1 + random.IntN(4) {
		time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond) // the moment is part of the scenario
		v := servers[random.IntN(len(servers))]
		conn := nodetest.Connect(c.T, resp.ClientOptions{Addr: v.Addr, Password: c.Password()})
		action := []string{"rewrite", "slow rewrite", "evict", "migrate"}[random.IntN(4)]
		switch action {
		case "slow rewrite":
			nodetest.MustDo(c.T, conn, "CONFIG", "SET", "rdb-key-save-delay", "2000")
			fallthrough
		case "rewrite":
			_, _ = conn.Do(c.T.Context(), "BGREWRITEAOF") // one may be in progress
		case "evict":
			used := resp.ParseInfo(nodetest.MustDo(c.T, conn, "INFO", "memory").Text()).Int("used_memory")
			nodetest.MustDo(c.T, conn, "CONFIG", "SET", "maxmemory-policy", "volatile-random", "maxmemory", fmt.Sprint(used-200_000))
		case "migrate":
			start := random.IntN(700)
			_, _ = nodetest.Try(c.T, c.addr, "CODIS.MIGRATE", fmt.Sprint(start), fmt.Sprint(start+300), fmt.Sprint(v.Group), "SEPARATE") // a job may be in progress
		}
		conn.Close()
		done = append(done, fmt.Sprint(action, " ", v.Role, " ", v.Group))
	}
	if v := servers[random.IntN(len(servers))]; v.Role == "replica" {
		resptest.Freeze(c.T, *v.PID)
		done = append(done, fmt.Sprint("freeze replica ", v.Group))
	}
	time.Sleep(time.Duration(random.IntN(1200)) * time.Millisecond) // see above
	return done
}

// TestPowerCuts cuts the power at random moments, and damages one server's files. The cluster must return without an operator, and
// serve every acknowledged write that an undamaged server had.
func TestPowerCuts(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newCluster(t, 2, 1)
	c.Run("server config set auto-aof-rewrite-min-size 2mb")
	c.Run("config set journal-max-age 1m")
	servers := c.servers()
	for round := range uint64(*rounds) {
		random := rand.New(rand.NewPCG(*seed, round))
		w := startWorkload(t, c.addr, rand.New(rand.NewPCG(*seed, ^round)))
		done := c.disturb(servers, random)
		c.powerOff()
		w.stop()
		want, victim := w.acknowledged, random.IntN(len(servers))
		if servers[victim].Role == "master" {
			own, replica := load(t, servers[victim].dir), load(t, servers[victim+1].dir)
			before, intact := lengths(t, own.Addr), lengths(t, replica.Addr)
			own.Kill()
			replica.Kill()
			for i := range want {
				if before[i] > 0 {
					want[i] = min(want[i], intact[i])
				}
			}
		}
		t.Logf("seed %d, round %d: %s; %s", *seed, round, strings.Join(done, ", "), damage(t, servers[victim], random))
		c.powerOn()
		for i, got := range lengths(t, c.addr) {
			if got < want[i] {
				t.Fatalf("%s has %d writes, want %d of the %d acknowledged ones\n%s", listName(i), got, want[i], w.acknowledged[i], c.Run("history"))
			}
		}
		if slices.Contains(c.warnings(), "data-rollback") && servers[victim].Role != "master" {
			t.Fatalf("a rollback is reported, although the masters were intact\n%s", c.Run("history"))
		}
		_, _ = nodetest.Try(t, c.addr, "CODIS.GROUP", "ACK", fmt.Sprint(servers[victim].Group))
		c.awaitJobs()
		servers = c.servers()
		c.quiesce(servers[:2]...)
		c.quiesce(servers[2:]...)
	}
}

// TestJournalOutlivesWrongDecisions runs nodes that always pick the older copy, and believe that it has every write.
func TestJournalOutlivesWrongDecisions(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := newClusterOf(t, nodetest.MutantBinary(t, "inverted", []resptest.Mutant{
		{File: "migrate/failover/newest.go", Old: "position.Compare(a.at, b.at)", New: "position.Compare(b.at, a.at)"},
		{File: "migrate/failover/rejoin.go", Old: "case !verdict.Keep:", New: "case true:"},
	}), 1, 1)
	written := []string{"EXISTS"}
	for round := range 2 {
		servers := c.servers()
		c.quiesce(servers...)
		resptest.Freeze(t, *servers[1].PID)
		for i := range 20 {
			written = append(written, fmt.Sprint("key:", round, ":", i))
			if c.do("SET", written[len(written)-1], "v"); i == 10*round+5 {
				c.rewrite(servers[0])
			}
		}
		c.powerOff()
		c.quiesce(c.powerOn()...)
		if n, kept := c.do(written...).Int, nodetest.KeptCopies(t, c.addr); n != 0 || len(kept) != 0 {
			t.Fatalf("the mutant is harmless: %d keys are served, and %+v is kept", n, kept)
		}
	}
	missing := slices.Clone(written[1:])
	for _, p := range c.Nodes {
		segments, _ := os.ReadDir(filepath.Join(p.Dir, "journal"))
		for _, segment := range segments {
			s := load(t, filepath.Join(p.Dir, "journal", segment.Name()))
			missing = slices.DeleteFunc(missing, func(key string) bool { return s.Do(t, "GET", key) == "v" })
			s.Kill()
		}
	}
	if len(missing) > 0 {
		t.Errorf("the journal lacks %q", missing)
	}
}

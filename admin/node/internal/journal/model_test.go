package journal_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

const (
	// families is the number of sets of keys that share a hash tag. Each is in one of two databases.
	families = 24
	// tolerance is how exactly a rewind must hit its time.
	tolerance = 2 * time.Second
)

// event is a transaction on one family, or a flush.
type event struct {
	// family is -1 for a flush. The last command of a transaction stores the event's index in the family's counter.
	family, db  int
	commands    [][]string
	sent, acked time.Time
}

// tag returns the start of a family's keys. A cart has no hash tag, so it depends on automatic rules.
func tag(family int) string {
	return fmt.Sprintf([]string{"{order:%d}", "cart:%d:"}[family%4/2], family)
}

// affects reports whether the event changes a family. A flush with the database -1 is FLUSHALL.
func (e event) affects(family int) bool {
	return e.family == family || e.family < 0 && (e.db < 0 || e.db == family%2)
}

// randomWrite returns a deterministic command. Most give another result if they are lost, repeated or reordered.
func randomWrite(random *rand.Rand, v resptest.Version, tag string, index int) []string {
	n, id, far := strconv.Itoa(random.IntN(200)), strconv.Itoa(index), strconv.FormatInt(time.Now().Add(time.Hour).UnixMilli(), 10)
	commands := [][]string{
		{"APPEND", tag + "string", id}, {"SET", tag + "key" + n, id}, {"DEL", tag + "key" + n}, {"SET", tag + "volatile" + n[:1], id, "PXAT", far},
		{"RPUSH", tag + "list", id, n}, {"LPOP", tag + "list"}, {"SADD", tag + "set", "member" + n}, {"SREM", tag + "set", "member" + n},
		{"HINCRBY", tag + "hash", strings.Repeat("f", 70) + n, id}, {"ZINCRBY", tag + "zset", id, n}, {"XADD", tag + "stream", id + "-1", "n", n},
		{"PFADD", tag + "hll", id}, {"SETBIT", tag + "bits", n, "1"}, {"SET", tag + "binary\x00\r\n\xff", "\r\n#TS:" + id + "\r\n"},
		{"EVAL", "redis.call('INCR',KEYS[1]) redis.call('LPUSH',KEYS[2],redis.call('GET',KEYS[1]))", "2", tag + "scripted", tag + "log"},
	}
	if v.Product == "redis" && v.AtLeast(8, 0) {
		commands = append(commands, []string{"HSETEX", tag + "fields", "PXAT", far, "FIELDS", "1", n, id}, []string{"VADD", tag + "vectors", "VALUES", "2", id, n, n})
	}
	return commands[random.IntN(len(commands))]
}

// recorder sends one event at a time, and repeats each until it has been applied exactly once.
type recorder struct {
	t    *testing.T
	addr string
	stop func()

	mu     sync.Mutex // held during an event
	events []event
	conn   *resp.Client
}

func startRecorder(t *testing.T, addr string, random *rand.Rand) *recorder {
	r, version, done := &recorder{t: t, addr: addr}, resptest.ServerVersion(t), make(chan struct{})
	var running sync.WaitGroup
	r.stop = sync.OnceFunc(func() { close(done); running.Wait() })
	t.Cleanup(r.stop)
	running.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(2 * time.Millisecond):
			}
			r.record(func(index int) event {
				e := event{family: random.IntN(families)}
				for range 1 + random.IntN(3) {
					e.commands = append(e.commands, randomWrite(random, version, tag(e.family), 10*index+len(e.commands)+1))
				}
				e.db, e.commands = e.family%2, append(e.commands, []string{"SET", tag(e.family) + "counter", strconv.Itoa(index)})
				return e
			})
		}
	})
	return r
}

func (r *recorder) record(next func(index int) event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := next(len(r.events))
	e.sent = time.Now()
	for first := true; ; first = false {
		err := r.try(e, first)
		if err == nil {
			break
		}
		if r.conn = nil; time.Since(e.sent) > nodetest.Timeout {
			r.t.Errorf("%q: %v", e.commands, err)
			return
		}
		time.Sleep(20 * time.Millisecond) // the cluster is failing over
	}
	e.acked = time.Now()
	r.events = append(r.events, e)
}

func (r *recorder) try(e event, first bool) (err error) {
	ctx := r.t.Context()
	if r.conn == nil {
		if r.conn, err = resp.Dial(ctx, resp.ClientOptions{Addr: r.addr, Timeout: nodetest.Timeout}); err != nil {
			return err
		}
	}
	if _, err := r.conn.Do(ctx, "SELECT", strconv.Itoa(max(0, e.db))); err != nil {
		return err
	}
	last := e.commands[len(e.commands)-1]
	if e.family < 0 {
		_, err = r.conn.Do(ctx, last...)
		return err
	}
	if !first {
		if counter, err := r.conn.Do(ctx, "GET", last[1]); err != nil || counter.Text() == last[2] {
			return err
		}
	}
	replies, err := r.conn.Pipeline(ctx, slices.Concat([][]string{{"MULTI"}}, e.commands, [][]string{{"EXEC"}})...)
	if err != nil {
		return err
	}
	return replies[len(replies)-1].Err()
}

// flush flushes a database, or all of them, and returns the index of the event.
func (r *recorder) flush(db int) (index int) {
	r.record(func(i int) event {
		index = i
		return event{family: -1, db: db, commands: [][]string{{map[bool]string{true: "FLUSHALL", false: "FLUSHDB"}[db < 0]}}}
	})
	return index
}

// window returns the number of events that the state at a time must include, and the number that it may include.
func (r *recorder) window(at time.Time) (least, most int) {
	for _, e := range r.events {
		if e.acked.Before(at.Add(-tolerance)) {
			least++
		}
		if !e.sent.After(at.Add(tolerance)) {
			most++
		}
	}
	return least, most
}

// check requires that each family at an address has the state of a plain server after between least and most events. A db of -1
// checks both databases.
func (r *recorder) check(addr string, db, least, most int) {
	t := r.t
	t.Helper()
	got, reference := contents(t, addr), resptest.StartRedis(t)
	defer reference.Kill()
	conn := reference.Client(t)
	for family := range families {
		if db >= 0 && family%2 != db {
			continue
		}
		// lasts holds the events that may be the family's last one.
		lasts := []int{-1}
		for i, e := range r.events[:most] {
			if e.affects(family) && i < least {
				lasts = []int{i}
			} else if e.affects(family) {
				lasts = append(lasts, i)
			}
		}
		counter, exists := got[fmt.Sprint(family%2, " ", tag(family), "counter")]
		at := slices.IndexFunc(lasts, func(i int) bool {
			return exists && counter == fmt.Sprint("string -1 ", i, " ") || !exists && (i < 0 || r.events[i].family < 0)
		})
		if at < 0 {
			t.Fatalf("%s is at %q, want one of the events %d to %d", tag(family), counter, lasts[0], lasts[len(lasts)-1])
		}
		var commands [][]string
		for _, e := range r.events[:lasts[at]+1] {
			if e.family == family {
				commands = append(commands, e.commands...)
			} else if e.affects(family) {
				commands = nil
			}
		}
		_, err := conn.Pipeline(t.Context(), append([][]string{{"SELECT", strconv.Itoa(family % 2)}}, commands...)...)
		nodetest.Must(t, err)
	}
	want := contents(t, reference.Addr)
	for _, key := range slices.Concat(slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(got))) {
		if got[key] != want[key] && (db < 0 || strings.HasPrefix(key, fmt.Sprint(db, " "))) {
			t.Fatalf("%q: got %.300q, want %.300q", key, got[key], want[key])
		}
	}
}

// contents returns the type, expiry and value of each key in databases 0 and 1, by database and name.
func contents(t *testing.T, addr string) map[string]string {
	t.Helper()
	reads := map[string][]string{"string": {"GET"}, "list": {"LRANGE", "0", "-1"}, "set": {"SMEMBERS"}, "hash": {"HGETALL"},
		"zset": {"ZRANGE", "0", "-1", "WITHSCORES"}, "stream": {"XRANGE", "-", "+"}, "vectorset": {"VRANDMEMBER", "1000"}}
	conn, all := nodetest.DialNode(t, addr), map[string]string{}
	defer conn.Close()
	for db := range 2 {
		nodetest.MustDo(t, conn, "SELECT", strconv.Itoa(db))
		for _, key := range nodetest.MustDo(t, conn, "KEYS", "*").Strings() {
			if fence.IsReserved([]byte(key)) {
				continue
			}
			kind := nodetest.MustDo(t, conn, "TYPE", key).Text()
			value := nodetest.MustDo(t, conn, slices.Insert(slices.Clone(reads[kind]), 1, key)...)
			text := nodetest.Flat(value)
			if parts := value.Strings(); kind == "set" || kind == "vectorset" {
				text = fmt.Sprint(slices.Sorted(slices.Values(parts)))
			} else if kind == "hash" {
				fields := map[string]string{}
				for pair := range slices.Chunk(parts, 2) {
					fields[pair[0]] = pair[1]
				}
				text = fmt.Sprint(fields)
			} else if strings.HasSuffix(key, "hll") {
				text = nodetest.Flat(nodetest.MustDo(t, conn, "PFCOUNT", key))
			}
			all[fmt.Sprint(db, " ", key)] = fmt.Sprint(kind, " ", nodetest.MustDo(t, conn, "PEXPIRETIME", key).Int, " ", text)
		}
	}
	return all
}

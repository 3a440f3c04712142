// The proxy suite compares what clients see through a node with the behavior of a single Redis server.
package proxy_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// FuzzLikeRedis runs a generated multi-client scenario against a node and a plain server, and compares every reply, the keyspace
// events and the final data. The seed also determines the cluster's settings.
func FuzzLikeRedis(f *testing.F) {
	resptest.Long(f)
	resptest.Needs(f, 7, 0)
	for _, seed := range []uint64{48, 1, 2, 3, 4, 5, 6, 7} { // 48 separates the databases of a restricted user's hash tag
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		t.Parallel()
		d := newDifferential(t, seed)
		for range 600 {
			d.step()
		}
		d.compareEvents()
		d.compareData()
	})
}

// rawConn exchanges RESP frames, so that replies are compared byte by byte.
type rawConn struct {
	net.Conn
	in []byte
}

// twin is one logical client, connected to both the node and the plain server.
type twin struct {
	name, plainID string
	node, plain   *rawConn
	blocked       bool
}

type differential struct {
	t *testing.T
	*rand.Rand
	features
	listener             *twin
	clients, subscribers []*twin
	observer             *twin
	serial               int
	log                  []string
}

// features holds the settings of one run.
type features struct {
	migrating, oneGroup, hotKeys, split, rule, events bool
	scriptKeys                                        string
	// automatic is set if requests need automatic rules.
	automatic bool
	// restricted is the number of clients that log in as a restricted user.
	restricted int
}

// drawFeatures takes the layout and the hot-key cache from the seed's low bits, so that a few seeds cover their combinations.
func drawFeatures(seed uint64, r *rand.Rand) features {
	return features{migrating: seed&1 != 0, hotKeys: seed&2 != 0, oneGroup: seed&5 == 4, split: r.IntN(2) == 0, rule: r.IntN(2) == 0, events: r.IntN(3) > 0,
		scriptKeys: []string{"warn", "check", "allow", "deny"}[r.IntN(4)], restricted: r.IntN(4), automatic: seed%8 > 4 || seed%8 == 0}
}

func newDifferential(t *testing.T, seed uint64) *differential {
	d := &differential{t: t, Rand: rand.New(rand.NewPCG(seed, 0))}
	d.features = drawFeatures(seed, d.Rand)
	t.Logf("%+v", d.features)
	cfg := nodetest.NewConfig(t)
	cfg.Loops = 1 // blocked clients are served in order only within a single event loop
	c, plain := nodetest.NewClusterOf(t, cfg), resptest.StartRedis(t)
	nodetest.RelaxTimeouts(t, c.Addr(0))
	groups := [][]string{{resptest.StartRedis(t).Addr}}
	if !d.oneGroup {
		groups = append(groups, []string{resptest.StartRedis(t).Addr})
	}
	nodetest.Form(t, c.Addrs(), groups...)
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "flush-commands", "yes", "colocate-max-jobs", "1000", "script-keys", d.scriptKeys)
	if d.split {
		nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "transactions", "split")
	}
	if d.rule {
		for _, rule := range []string{"r PREFIX r:", "o SEPARATOR : PREFIX o:"} {
			nodetest.WaitDone(t, c.Addr(0), nodetest.Do(t, c.Addr(0), strings.Fields("CODIS.COLOCATE ADD "+rule)...).Int)
		}
	}
	if d.hotKeys {
		nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "hot-key-cache", "1mb")
		nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "hot-key-reads", "1")
	}
	connect := func(name string, protocol int) *twin {
		w := &twin{name: name, node: d.dial(c.Addr(0)), plain: d.dial(plain.Addr)}
		d.exchange(w.node, fmt.Sprint("HELLO ", protocol))
		w.plainID = strings.Trim(d.exchange(w.plain, fmt.Sprint("HELLO ", protocol), "CLIENT ID")[1], ":\r\n")
		return w
	}
	d.observer = connect("observer", 2)
	d.same(d.observer, "ACL SETUSER limited on >secret ~{a}* ~{q}* ~r:* ~o:* &* +@all -@hash")
	for i := range 8 {
		d.clients = append(d.clients, connect(fmt.Sprint("client ", i), 2+i%2))
	}
	for _, w := range d.clients[:d.restricted] {
		d.same(w, "AUTH limited secret")
	}
	if d.events {
		d.same(d.observer, "CONFIG SET notify-keyspace-events KA")
		d.listener = connect("listener", 2)
		d.same(d.listener, "PSUBSCRIBE __keyspace@*")
	}
	for i, line := range []string{"SUBSCRIBE news", "PSUBSCRIBE n*"} {
		d.subscribers = append(d.subscribers, connect("subscriber", 2+i))
		d.same(d.subscribers[i], line)
	}
	d.createGroups()
	d.disturb(c.Addr(0))
	return d
}

// disturb keeps the shared backend connections busy and, for a migrating run, moves all slots back and forth.
func (d *differential) disturb(addr string) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	reader, operator := nodetest.DialNode(d.t, addr), nodetest.DialNode(d.t, addr)
	d.t.Cleanup(func() { cancel(); all.Wait() })
	all.Go(func() {
		for ctx.Err() == nil {
			_, _ = reader.Pipeline(ctx, []string{"GET", "{a}1"}, []string{"GET", "{b}1"}, []string{"EXISTS", "{a}1", "{q}hi"})
		}
	})
	if d.migrating {
		all.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				_, _ = operator.Do(ctx, "CODIS.MIGRATE", "0", "1023", fmt.Sprint(1+i%2)) // rejected while the previous job is running
				time.Sleep(10 * time.Millisecond)                                        // leaves CPU time for the job
			}
		})
	}
}

func (d *differential) dial(addr string) *rawConn {
	conn, err := net.Dial("tcp", addr)
	nodetest.Must(d.t, err)
	d.t.Cleanup(func() { conn.Close() })
	return &rawConn{Conn: conn}
}

func (d *differential) fail(format string, args ...any) {
	d.t.Helper()
	d.t.Fatalf("%s\nlast steps:\n%s", fmt.Sprintf(format, args...), strings.Join(d.log[max(0, len(d.log)-12):], "\n"))
}

func (d *differential) send(c *rawConn, lines ...string) {
	if _, err := c.Write([]byte(strings.Join(lines, "\r\n") + "\r\n")); err != nil {
		d.fail("%v", err)
	}
}

// read returns the next n replies. Errors are reduced to their codes.
func (d *differential) read(c *rawConn, n int) (replies []string) {
	_ = c.SetReadDeadline(time.Now().Add(nodetest.Timeout))
	for buf := make([]byte, 4096); len(replies) < n; {
		var scan resp.ReplyScanner
		if size, _ := scan.Next(c.in); size > 0 {
			reply := string(c.in[:size])
			if reply[0] == '-' {
				reply, _, _ = strings.Cut(reply, " ")
			}
			replies, c.in = append(replies, reply), c.in[size:]
			continue
		}
		size, err := c.Read(buf)
		if err != nil {
			d.fail("no reply: %v", err)
		}
		c.in = append(c.in, buf[:size]...)
	}
	return replies
}

func (d *differential) exchange(c *rawConn, lines ...string) []string {
	d.send(c, lines...)
	return d.read(c, len(lines))
}

// same sends a pipeline to both sides and compares the replies. If w.blocked is set, the last command may block.
func (d *differential) same(w *twin, lines ...string) {
	d.log = append(d.log, w.name+": "+strings.Join(lines, "; "))
	n := len(lines)
	if w.blocked {
		n--
	}
	d.send(w.node, lines...)
	got := d.read(w.node, n)
	for i, reply := range got {
		if (d.migrating || d.automatic) && lines[i] == "EXEC" && (reply == "*-1\r\n" || reply == "_\r\n") { // a cutover aborts a WATCH
			lines[i], got[i] = "DISCARD", "+OK\r\n"
		}
	}
	d.send(w.plain, lines...)
	for i, want := range d.read(w.plain, n) {
		if got[i] != want && !strings.HasPrefix(lines[i], "PUBLISH") { // a node's PUBLISH reply counts subscribed event loops, not clients
			d.fail("command %d, %s: got %q, want %q", i, lines[i], got[i], want)
		}
	}
}

func (d *differential) sameNext(w *twin) {
	if want, got := d.read(w.plain, 1)[0], d.read(w.node, 1)[0]; got != want {
		d.fail("%s: got %q, want %q", w.name, got, want)
	}
}

// settle requires that the node serves exactly the blocked clients that the plain server has served.
func (d *differential) settle() {
	waiting := 0
	for _, w := range d.clients {
		switch {
		case !w.blocked:
		case strings.Contains(d.exchange(d.observer.plain, "CLIENT LIST ID "+w.plainID)[0], " flags=b"):
			waiting++
		default:
			d.sameNext(w)
			w.blocked = false
		}
	}
	for deadline := time.Now().Add(nodetest.Timeout); !strings.Contains(d.exchange(d.observer.node, "INFO clients")[0], fmt.Sprintf("\nblocked_clients:%d\r", waiting)); {
		if time.Now().After(deadline) {
			d.fail("the node does not have %d blocked clients", waiting)
		}
	}
}

// pick chooses a template, and replaces each # with a new number and each ? with 0 or 1.
func (d *differential) pick(templates ...string) []string {
	var out strings.Builder
	for _, c := range templates[d.IntN(len(templates))] {
		switch c {
		case '#':
			d.serial++
			fmt.Fprint(&out, d.serial)
		case '?':
			fmt.Fprint(&out, d.IntN(2))
		default:
			out.WriteRune(c)
		}
	}
	return strings.Split(out.String(), "; ")
}

func (d *differential) oneSlot() []string {
	return d.pick("GET {a}?", "GET {a}?", "SET {a}? #", "INCR {a}?", "DEL {a}?", "HSET {a}h f? #", "HGET {a}h f?", "LPUSH {a}1 #", "SELECT ?", "SELECT ?", "SELECT 99", "PING")
}

// scriptSet sets the key that its first argument names.
const scriptSet = `EVAL "return redis.call('set', ARGV[1], ARGV[2])" `

// featured returns commands that behave as on a single server under the run's settings.
func (d *differential) featured() []string {
	templates := []string{scriptSet + "1 {a}0 {a}? #; GET {a}1", `EVAL "return {redis.call('incr', KEYS[1])}" 1 {a}?`, "MULTI; " + scriptSet + "1 {a}h {a}? #; GET {a}?; EXEC",
		"UNWATCH; MULTI; MSET {b}t # {c}t #; EXPIRE {b}t 1000; EXPIRE {c}t 1000; DEL {a}?; EXEC", "UNWATCH; MULTI; GET {b}?; MGET {a}? {c}t; EXISTS {b}t; EXEC"}
	if d.rule {
		templates = append(templates, "SET r:0 #; RENAME r:0 r:1", "UNWATCH; MULTI; INCR r:?; MGET r:0 r:1; EXEC", scriptSet+"1 r:2 r:? #; GET r:?",
			"SET o:1 #; RENAME o:1 o:1:old; MGET o:?:old o:?", "UNWATCH; MULTI; INCR o:0; RPUSH o:0:log? #; EXEC", scriptSet+"1 o:1 o:1:n? #; GET o:1:n?")
	}
	if d.split || d.oneGroup {
		templates = append(templates, "UNWATCH; MULTI; SET {a}? #; MGET {b}? {c}?; INCR {b}?; EXEC")
	}
	if d.oneGroup {
		templates = append(templates, "MULTI; SET {a}? #; DBSIZE; KEYS {a}1; SCRIPT LOAD return(#); EXEC")
	}
	if d.oneGroup && d.scriptKeys != "deny" {
		templates = append(templates, "GET {a}1; "+scriptSet+"1 {q}x {a}1 #; GET {a}1")
	}
	if d.automatic {
		templates = append(templates, "SET x:? #; RENAME x:? x:n#; GET x:?", "UNWATCH; MULTI; INCR y?; RPUSH z:? #; LLEN z:?; EXEC", "SADD s:? #; SINTERCARD 2 s:0 s:1",
			"UNWATCH; MULTI; INCR m:7; RPUSH m:7:log #; EXEC; MULTI; INCR m:8; RPUSH m:8:log #; EXEC; MULTI; INCR m:9; RPUSH m:9:log #; EXEC",
			"WATCH w:? v:?; MULTI; INCR w:?; INCR v:?; EXEC", `EVAL "return redis.call('incr', KEYS[1]) + redis.call('incr', KEYS[2])" 2 e:? y?`)
	}
	if d.automatic && (d.scriptKeys == "warn" || d.scriptKeys == "check") {
		templates = append(templates, `SET u:? #; EVAL "redis.call('incr', KEYS[1]) return redis.call('incr', ARGV[1])" 1 k:? u:?; GET u:?`)
	}
	return d.pick(templates...)
}

func (d *differential) pipeline() (lines []string) {
	for range 1 + d.IntN(8) {
		switch d.IntN(7) {
		case 3:
			lines = append(lines, d.featured()...)
		case 0:
			lines = append(lines, "MULTI")
			for range d.IntN(4) {
				lines = append(lines, d.oneSlot()...)
			}
			lines = append(lines, d.pick("EXEC", "EXEC", "EXEC", "DISCARD")...)
		case 1:
			lines = append(lines, d.pick("WATCH {a}?", "WATCH {a}?", "WATCH {a}idle", "UNWATCH")...)
		case 2:
			lines = append(lines, d.pick("MSET {a}? # {b}? # {c}? #", "MGET {a}? {b}? {c}?", "DEL {a}? {b}? {c}?", "GET {b}?", "RPUSH {a}lo #; RPUSH {a}hi #; BLPOP {a}hi {a}lo 0; DEL {a}lo")...)
		default:
			lines = append(lines, d.oneSlot()...)
		}
	}
	return lines
}

func (d *differential) createGroups() {
	d.same(d.observer, "XGROUP CREATE {q}s g0 $ MKSTREAM", "XGROUP CREATE {q}s g1 $", "SET {q}text x")
}

// step makes one client act. A command that wakes blocked clients ends its pipeline, because a node serves them one round trip
// later.
func (d *differential) step() {
	w := d.clients[d.IntN(len(d.clients))]
	switch kind := d.IntN(20); {
	case w.blocked || kind < 2:
		d.same(d.observer, d.pick("RPUSH {q}hi #", "RPUSH {q}lo # #", "RPUSH {q}in #", "RPUSH {q}out #", "ZADD {q}z # m#", "XADD {q}s #-1 f v", "XADD {q}s #-1 f v",
			"DEL {q}hi {q}lo {q}in {q}z")...)
	case kind < 7:
		w.blocked = true
		d.same(w, append([]string{"UNWATCH", "SELECT 0"}, d.pick("BLPOP {q}hi {q}lo 0", "BRPOP {q}lo {q}lo 0", "BLMPOP 0 2 {q}lo {q}hi LEFT COUNT 2", "BLPOP {q}hi {q}text 0",
			"BLMOVE {q}in {q}out LEFT RIGHT 0", "BLMOVE {q}in {q}out UP DOWN 0", "BLPOP {q}out 0", "BZPOPMIN {q}z 0", "XREAD BLOCK 0 STREAMS {q}s $",
			"XREADGROUP GROUP g0 c? BLOCK 0 STREAMS {q}s >", "XREADGROUP GROUP g? c? COUNT 1 BLOCK 0 STREAMS {q}s >",
			"XREADGROUP GROUP g? c? COUNT 1 BLOCK 0 STREAMS {q}s 0", "XREADGROUP GROUP none c BLOCK 0 STREAMS {q}s >")...)...)
	case kind == 7:
		d.same(w, d.pick("PUBLISH news #")...)
		for _, s := range d.subscribers {
			d.sameNext(s)
		}
	case kind == 8 && !d.migrating && !slices.ContainsFunc(d.clients, func(w *twin) bool { return w.blocked }):
		d.same(d.observer, d.pick("GET {a}1; SELECT 1; FLUSHALL; SELECT 0; SET {a}1 #")...)
		d.createGroups()
	default:
		d.same(w, d.pipeline()...)
	}
	d.settle()
}

// compareEvents requires the same keyspace events for each key, in the same order.
func (d *differential) compareEvents() {
	if !d.events {
		return
	}
	last := []string{"{a}end", "{b}end", "{c}end", "{q}end", "{r:0}end", "{r:1}end"}
	for _, key := range last {
		d.same(d.observer, "SET "+key+" 1")
	}
	collect := func(c *rawConn) map[string][]string {
		events := map[string][]string{}
		for slices.ContainsFunc(last, func(key string) bool { return events["__keyspace@0__:"+key] == nil }) {
			message, _, _ := resp.ParseReply([]byte(d.read(c, 1)[0]))
			// Redis 7.0 does not replicate a consumer that has read nothing, so the target of a migration may create it again.
			if channel, event := message.Array[2].Text(), message.Array[3].Text(); !d.migrating && !d.automatic || event != "xgroup-createconsumer" {
				events[channel] = append(events[channel], event)
			}
		}
		return events
	}
	got, want := collect(d.listener.node), collect(d.listener.plain)
	for _, channel := range slices.Concat(slices.Collect(maps.Keys(got)), slices.Collect(maps.Keys(want))) {
		if !slices.Equal(got[channel], want[channel]) {
			d.fail("%s: got events %v, want %v", channel, got[channel], want[channel])
		}
	}
}

func (d *differential) compareData() {
	for db := range 2 {
		d.same(d.observer, fmt.Sprint("SELECT ", db), "MGET {a}0 {a}1 {b}0 {b}1 {c}0 {c}1 r:0 r:1 x:0 x:1 y0 y1 w:0 w:1 v:0 v:1 e:0 e:1 k:0 k:1 u:0 u:1", "HMGET {a}h f0 f1", "ZRANGE {q}z 0 -1", "XRANGE {q}s - +", "XPENDING {q}s g0", "XPENDING {q}s g1")
		for _, list := range []string{"{a}1", "{q}hi", "{q}lo", "{q}in", "{q}out"} {
			d.same(d.observer, "LRANGE "+list+" 0 -1")
		}
	}
}

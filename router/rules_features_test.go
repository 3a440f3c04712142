package router

import (
	"fmt"
	"testing"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/resp/resptest"
)

// newRuledKey returns two groups, and a key that hashes to the first but that jobsRule would place in the second.
func newRuledKey(t *testing.T, settings ...string) (r *Router, hashed, ruled *resptest.Server, key string) {
	t.Helper()
	hashed, ruled = resptest.StartRedis(t, "--notify-keyspace-events", "KEA"), resptest.StartRedis(t, "--notify-keyspace-events", "KEA")
	r = newRouter(t, Config{}, withSettings(t, newState(t, hashed.Addr, ruled.Addr), settings...))
	return r, hashed, ruled, keysOf(r, 1, 1, "q:")[0]
}

func TestRulesKeyspaceEvents(t *testing.T) {
	t.Parallel()
	for db, rule := range []topology.Rule{jobsRule, {Name: "one", DB: new(1), Slot: 900}} {
		r, hashed, ruled, key := newRuledKey(t, "notify-keyspace-events", "KEA")
		space, event := fmt.Sprintf("__keyspace@%d__:%s", db, key), fmt.Sprintf("__keyevent@%d__:set", db)
		listener := dialWire(t, r)
		listener.do("SUBSCRIBE", space)
		listener.do("SUBSCRIBE", event)
		setRules(r, rule)
		stray, owner := dialAddr(t, hashed.Addr), dialAddr(t, ruled.Addr)
		stray.wantPart("OK", "SELECT", fmt.Sprint(db))
		stray.wantPart(":1", "RPUSH", key, "v")
		owner.wantPart("OK", "SELECT", fmt.Sprint(db))
		owner.wantPart("OK", "SET", key, "v")
		listener.wantNext("*3\r\n" + bulk("message") + bulk(space) + bulk("set"))
		listener.wantNext("*3\r\n" + bulk("message") + bulk(event) + bulk(key))
		listener.wantNoReply()
	}
}

func TestRulesHotKeys(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	r, hashed, ruled, key := newRuledKey(t, hotSettings...)
	hashed.Do(t, "SET", key, "hashed")
	ruled.Do(t, "SET", key, "ruled")
	w, writer := dialWire(t, r), dialWire(t, r)
	for _, step := range []struct {
		change func()
		want   string
	}{
		{func() { setRules(r, jobsRule) }, "ruled"},
		{func() { writer.do("MSET", key, "written", "other", "1") }, "written"},
		{func() { writer.do("EVAL", "redis.call('set', ARGV[1], 'undeclared')", "1", "q:", key) }, "undeclared"},
		{func() { setRules(r) }, "hashed"},
		{func() { setRules(r, topology.Rule{Name: "all", DB: new(0), Slot: 900}) }, "undeclared"},
		{func() { writer.do("EVAL", "redis.call('set', ARGV[1], 'keyless')", "0", key) }, "keyless"},
	} {
		untilCached(t, r, w, "GET", key)
		step.change()
		w.wantReply(bulk(step.want), "GET", key)
	}
	untilCached(t, r, w, "GET", key)
	ruled.Do(t, "SET", key, "direct")
	resptest.WaitFor(t, "the invalidation", func() bool { return w.do("GET", key) == bulk("direct") })
}

func TestSearchOnOneGroup(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	t.Parallel()
	state := newState(t, resptest.StartRedis(t, "--loadmodule", resptest.SearchModule(t)).Addr)
	r := newRouter(t, Config{}, state)
	w := dialWire(t, r)
	resptest.WaitFor(t, "the module's commands", func() bool { return w.do("FT.SUGLEN", "s") == ":0\r\n" })
	w.wantPart("OK", "FT.CREATE i SCHEMA t TEXT")
	w.wantPart("OK", "FT.ADD i doc 1 FIELDS t hello")
	w.wantPart("doc", "FT.SEARCH i hello")
	w.wantPart("OK", "MULTI")
	w.wantPart("QUEUED", "FT.GET i doc")
	w.wantPart("hello", "EXEC")
	if got := affinity.Suggest(state, r.Affinities(t.Context())); len(got) != 1 || got[0].Command() != "CODIS.COLOCATE ADD db0 DB 0" {
		t.Errorf("got %v, want a rule for database 0", got)
	}
}

// TestListenerIsNotAnExternalClient checks that listeners do not trigger a switchover's warning about external clients.
func TestListenerIsNotAnExternalClient(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	if got := redis.Users("addr=a flags=P cmd=ping name=" + r.listenerName() + "\naddr=b flags=P cmd=ping name=listener:app"); fmt.Sprint(got) != "[b (ping)]" {
		t.Errorf("got %v, want only b", got)
	}
}

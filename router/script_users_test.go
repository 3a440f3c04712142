package router

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp/resptest"
)

func TestScriptUsersSurviveConfigRewrite(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for name, start := range map[string]func(testing.TB, ...string) *resptest.Server{"default": resptest.StartRedis, "newer": resptest.StartNewer} {
		for _, mode := range []string{"deny", "allow"} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				t.Parallel()
				server := start(t, resptest.WithFile)
				state := withSettings(t, newState(t, server.Addr), "script-keys", mode)
				state = apply(t, state, topology.UserSet{Name: "app", Extended: true,
					Rules: `on nopass ~rate:o'b* ~\"* ~[a'] ~[[]' ~` + strings.Repeat("long", 600) + ` &it's +@all -select +select|'`})
				r := newRouter(t, Config{Loops: 1}, state)
				w, app := dialWire(t, r), dialWire(t, r)
				app.wantPart("OK", "AUTH app x")
				for _, key := range []string{`"x`, `['`, "rate:o'brien@example.com"} {
					w.wantReply(okText, "EVAL", relay, "1", key, "set", key, "v")
					app.wantReply("$1\r\nv\r\n", "EVAL", relay, "1", key, "get", key)
					app.wantPart("access", "EVAL", relay, "1", key, "get", "rate:oxbrien@example.com")
				}
				app.wantReply(":0\r\n", "EVAL", relay, "0", "publish", "it's", "m")
				for range 2 { // the second restart loads a file rewritten from the first
					server.Do(t, "CONFIG", "REWRITE")
					server.Restart(t)
				}
			})
		}
	}
}

func TestScriptUserIsDefinedOnlyWhenItDiffers(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	var now atomic.Int64
	now.Store(1)
	r, servers := newCluster(t, 1, Config{Loops: 1, Clock: now.Load, LeaseUntil: func() int64 { return 1 << 60 }}, "script-keys", "allow", "backend-timeout", "1m")
	rules := "on nopass +@all"
	for i := range 1000 {
		rules += fmt.Sprintf(" ~p%d:*", i)
	}
	changeState(r, func(s *topology.State) { s.Users = map[string]string{"app": rules} })
	w := dialWire(t, r)
	w.wantPart("OK", "AUTH app x")
	// call runs a permitted and a forbidden script, and returns the number of ACL SETUSER calls beyond the one that each script
	// needs.
	call := func() (extra int) {
		servers[0].Do(t, "CONFIG", "RESETSTAT")
		w.wantReply(okText, "EVAL", relay, "0", "set", "p999:k", "v")
		w.wantPart("access", "EVAL", relay, "0", "get", "other")
		_, calls, _ := strings.Cut(servers[0].Do(t, "INFO", "commandstats"), "acl|setuser:calls=")
		if _, err := fmt.Sscanf(calls, "%d", &extra); err != nil {
			t.Fatal(err)
		}
		return extra - 2
	}
	if extra := call(); extra > 5 {
		t.Errorf("the definition took %d commands", extra)
	}
	now.Add(userLifetime)
	if extra := call(); extra != 0 {
		t.Errorf("%d commands after userLifetime", extra)
	}
	setRules(r, jobsRule)
	if extra := call(); extra != 0 {
		t.Errorf("%d commands after a new table", extra)
	}
	for _, change := range [][]string{{"SETUSER", "allkeys"}, {"DELUSER"}} {
		servers[0].Do(t, append([]string{"ACL", change[0], acl.ScriptUser("app", r.cfg.NodeID, "0-1")}, change[1:]...)...)
		now.Add(userLifetime)
		if extra := call(); extra == 0 {
			t.Errorf("ACL %s was not undone", change[0])
		}
	}
}

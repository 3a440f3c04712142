package backup

import (
	"fmt"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestRestoreOntoOtherGroups(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	old := servers{resptest.StartRedis(t), resptest.StartRedis(t)}
	keys := resptest.Keys(60, strings.Repeat("k", 62), func(int) bool { return true })
	owner := func(key string, groups int) int {
		return ((topology.SlotOf([]byte(key))+1)*groups - 1) / topology.SlotCount
	}
	for _, key := range keys {
		old[owner(key, 2)].Do(t, "EVAL", "redis.call('HSET', KEYS[1], 'f', 'v') redis.call('SELECT', 9) redis.call('SET', KEYS[1], 's', 'EXAT', 9000000000)", "1", key)
	}
	old[1-owner(keys[0], 2)].Do(t, "HSET", keys[0], "f", "orphan")
	old[0].Do(t, "FUNCTION", "LOAD", `#!lua name=lib
		redis.register_function{function_name='read', flags={'no-writes'}, callback=function(k)
		local v = redis.call('HGET', k[1], 'f') redis.call('SELECT', 9) return (v or '') .. (redis.call('GET', k[1]) or '') .. redis.call('EXPIRETIME', k[1]) end}`)
	original, _ := mustSave(t, old[:1], old[1:])

	for n, changes := range map[int][]change{1: nil, 3: {remove(manifestFile)}} {
		t.Run(fmt.Sprint(n, " groups"), func(t *testing.T) {
			t.Parallel()
			c, replica := changed(t, original, changes...), resptest.StartRedis(t)
			var masters servers
			for i := range n {
				masters = append(masters, resptest.StartRedis(t, "--"+serveStale, "no"))
				c.Groups = append(c.Groups, []string{masters[i].Addr})
			}
			c.Groups[0] = append(c.Groups[0], replica.Addr)
			notes, err := Restore(t.Context(), c)
			must(t, err)
			if !strings.Contains(fmt.Sprint(notes), "skipped 1 keys") || masters[0].Setting(t, serveStale) != "no" {
				t.Errorf("the orphan is not reported, or a setting has changed: %q", notes)
			}
			for i, s := range append(masters, replica) {
				for _, key := range keys {
					want := "-2"
					if owner(key, n) == i%n {
						want = "vs9000000000"
					}
					if got := s.Do(t, "FCALL_RO", "read", "1", key); got != want {
						t.Fatalf("server %d, key %s: got %q, want %q", i, key, got, want)
					}
				}
			}
		})
	}
	t.Run("refusals", func(t *testing.T) {
		t.Parallel()
		a, few := resptest.StartRedis(t), resptest.StartRedis(t, "--databases", "4")
		for want, groups := range map[string][][]string{"database 9": {{a.Addr}, {few.Addr}}, "only once": {{a.Addr}, {a.Addr}}, "no server": {{}}, "not empty": {{a.Addr}, {old[0].Addr}}} {
			c := original
			c.Groups = groups
			if _, err := Restore(t.Context(), c); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			wantEmptyMasters(t, a, few)
		}
	})
}

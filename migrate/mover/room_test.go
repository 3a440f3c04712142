package mover

import (
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// TestTargetEvictsNothing copies 25 MB in several shapes to a target limited to 20 MB. The values compress well, so their DUMP
// payloads understate their size.
func TestTargetEvictsNothing(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, script := range map[string]string{
		"strings":     `for i=1,25000 do redis.call('SET',KEYS[1]..i,v) end`,
		"hashes":      `for i=1,25000 do redis.call('HSET',KEYS[1]..i%100,i,v) end`,
		"one hash":    `for i=1,25000 do redis.call('HSET',KEYS[1],i,v) end`,
		"a long list": `for i=1,125000 do redis.call('RPUSH',KEYS[1],v:sub(1,200)) end`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tr := newTrial(t)
			tr.from.Do(t, "EVAL", "local v=string.rep('x',1000) "+script, "1", "{"+tr.tags(1)[0]+"}")
			tr.do(tr.to, "CONFIG SET maxmemory 20mb", "CONFIG SET maxmemory-policy volatile-lru", "SET own 1 EX 1000")
			err := tr.move(func(cfg *Config) { cfg.MayEvict = func(string) bool { return false } })
			if err == nil || !strings.Contains(err.Error(), "do not fit") || tr.do(tr.to, "EXISTS own").Int != 1 {
				t.Errorf("error %v; the target's own key exists: %d", err, tr.do(tr.to, "EXISTS own").Int)
			}
		})
	}
}

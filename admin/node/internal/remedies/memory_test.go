package remedies_test

import (
	"fmt"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
)

// runawayList fills a group with one list and ordinary keys. The list is in the highest slot, which a scale by slots would move.
func runawayList(t *testing.T) *operator {
	s := nodetest.NewSite(t, 2)
	o := managed(s, 1, 0)
	o.inflate()
	for range 20 {
		nodetest.Do(t, o.addr, "RPUSH", "queue:660", strings.Repeat("x", 1_000_000))
	}
	o.admin("CODIS.SERVER.CONFIG SET maxmemory 38mb FORCE")
	nodetest.AwaitWarning(t, o.addr, "memory-full", `the list "queue:660"`)
	o.works = func() error {
		s.Run("scale --groups 2") // this must not even out the slots
		if slots := nodetest.MustRead[[]admin.Group](s.API(), "GET /groups")[0].Slots; slots > 300 && slots < 700 {
			return fmt.Errorf("group 1 has %d slots", slots)
		}
		return nil
	}
	return o
}

// fragmented deletes seven of eight values, so that hardly a page becomes free. They bypass the AOF, which saves time.
func fragmented(t *testing.T) *operator {
	s := nodetest.NewSite(t, 1, 1)
	o := managed(s, 1, 1)
	s.Run("server config set lua-time-limit 60000")
	_, master := serverWithRole(s, "master")
	s.Direct(master.Addr, "EVAL", `redis.set_repl(redis.REPL_NONE)
		local value = string.rep('x', 1200)
		for i = 1, 80000 do redis.call('HSET', KEYS[1], i, value) end
		for i = 1, 80000 do if i % 8 > 0 then redis.call('HDEL', KEYS[1], i) end end`, "1", "holes")
	return o
}

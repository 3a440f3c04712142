package failover

import (
	"strconv"
	"testing"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestScriptsCannotBreakReservedKeys applies a careless script to every key. The leader must repair the reserved keys, and promote
// a replica even if it had no time for that.
func TestScriptsCannotBreakReservedKeys(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, change := range map[string]string{
		"encoded":       `redis.call('SET',k,cjson.encode({redis.call('GET',k)}))`,
		"larger":        `redis.call('SET',k,(redis.call('GET',k):gsub('^%d+$','%0000'):gsub('"epoch":%d+','%0000')))`,
		"overflowing":   `redis.call('SET',k,string.rep('9',30))`,
		"exponent":      `redis.call('SET',k,'1e9')`,
		"another type":  `redis.call('DEL',k) redis.call('HSET',k,'a','b')`,
		"deleted":       `redis.call('DEL',k)`,
		"with lifetime": `redis.call('EXPIRE',k,1000)`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 1})
			first, second := c.first, c.others()[0]
			damage := func() {
				c.servers[c.group().Master].Do(t, "EVAL", `for _,k in ipairs(redis.call('KEYS','*')) do `+change+` end return 1`, "0")
				c.caughtUp()
			}
			waitRepaired := func() {
				c.wait("the reserved keys", func(g topology.Group) bool {
					got, err := c.servers[g.Master].Client(t).Pipeline(t.Context(), []string{"MGET", fence.GroupKey, fence.HeartbeatKey}, []string{"TTL", fence.GroupKey}, []string{"TTL", fence.HeartbeatKey})
					if err != nil {
						t.Fatal(err)
					}
					h := position.ParseHeartbeat(got[0].Array[1].Text())
					return got[0].Array[0].Text() == strconv.FormatUint(g.Promoted, 10) && h != nil && h.Epoch == g.Epoch && got[1].Int == -1 && got[2].Int == -1
				})
			}
			c.mustPromote(Promote{Group: 1, Addr: second.Addr})
			c.waitFollows(first.Addr)
			waitRepaired()
			damage()
			waitRepaired()

			c.stop()
			damage()
			if _, err := c.Propose(t.Context(), topology.Command{Body: topology.PromotionBegin{
				Group: 1, Kind: topology.PromotionSwitchover, From: second.Addr, FromRunID: masterProcess(c.group()).runID, To: first.Addr,
			}}); err != nil {
				t.Fatal(err)
			}
			c.wake()
			if g := c.wait("the promotion", func(g topology.Group) bool { return g.Promotion == nil }); g.Master != first.Addr {
				t.Fatalf("the promotion was aborted:\n%s", c.history())
			}
			c.waitFollows(second.Addr)
			waitRepaired()
		})
	}
}

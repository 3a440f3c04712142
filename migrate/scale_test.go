package migrate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func (c *cluster) scans(group int) (calls int) {
	c.tb.Helper()
	_, _ = fmt.Sscanf(resp.ParseInfo(c.master(group).Do(c.tb, "INFO", "commandstats"))["cmdstat_scan"], "calls=%d", &calls)
	return calls
}

// TestSourceIsScannedOnce drains a group to four targets while clients write.
func TestSourceIsScannedOnce(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, parallel := range []string{"1", "4"} {
		c := newCluster(t, layout{groups: 5})
		c.store.Must(topology.SettingSet{Name: "migrate-parallel", Value: parallel})
		c.assign(1)
		c.master(1).Do(t, "DEBUG", "POPULATE", "40000", "idle")
		var moves []topology.SlotMove
		for i := range 4 {
			moves = append(moves, topology.SlotMove{Start: 256 * i, End: 256*i + 255, From: 1, To: 2 + i})
		}
		users, stop := c.load(9, 1, 100)
		c.lead()
		c.waitDone(c.migrate(topology.JobOptions{}, moves...))
		stop()
		if n := c.scans(1); n < 38 || n > 50 {
			t.Errorf("%d SCAN calls, want about 40", n)
		}
		resptest.WaitFor(t, "the index to be closed", func() bool { return strings.Contains(c.master(1).Do(t, "INFO"), "connected_slaves:0") })
		var moved int64
		for group := 2; group <= 5; group++ {
			moved += resptest.Do(t, c.master(group).Client(t), "EVAL", "local k=redis.call('KEYS','idle*') for i=1,#k do redis.call('DEL',k[i]) end return #k", "0").Int
		}
		if moved != 40000 {
			t.Errorf("%d idle keys were migrated", moved)
		}
		c.audit(users)
	}
}

// TestLongJobsHaveSmallBatches checks the bounds on the work that a leader change can discard.
func TestLongJobsHaveSmallBatches(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		keys, bytes float64 // per slot
		options     topology.JobOptions
		want        int
	}{
		"short":        {100, 1e4, topology.JobOptions{}, 1024},
		"many keys":    {20000, 2e6, topology.JobOptions{}, 50},
		"large values": {32, 32 << 20, topology.JobOptions{}, 32},
		"key limit":    {100, 1e4, topology.JobOptions{KeysPerSecond: 200}, 40},
		"byte limit":   {100, 1e4, topology.JobOptions{BytesPerSecond: 1e4}, 20},
	} {
		s := *newMemStore(t).State()
		s.Jobs = map[uint64]topology.Job{1: {Options: test.options}}
		o := observation{perSlot: map[int]float64{1: test.keys}, slotBytes: map[int]float64{1: test.bytes}}
		if got := batchSlots(&s, o, taskKey{job: 1, from: 1, to: 2}); got != test.want {
			t.Errorf("%s: %d slots, want %d", name, got, test.want)
		}
	}
}

func TestRejectedKeyDelaysOnlyItsSlot(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	c.master(1).Do(t, "CONFIG", "SET", "rdbcompression", "no") // a compressed DUMP payload would stay below the size limit
	for _, key := range []string{"long:a", "long:b"} {
		c.master(1).Do(t, "SETRANGE", key, "2000000", "x")
	}
	want := c.fill(1, 2000)
	c.master(2).Do(t, "CONFIG", "SET", "proto-max-bulk-len", "1048576")
	c.lead()
	job := c.migrate(topology.JobOptions{}, c.all(1, 2))
	resptest.WaitFor(t, "all other slots", func() bool { return c.job(job).Progress.SlotsDone == topology.SlotCount-2 })
	for _, part := range []string{"2 slots are postponed", `key "long:`, "raise proto-max-bulk-len"} {
		c.waitReason(job, part)
	}
	c.master(2).Do(t, "CONFIG", "SET", "proto-max-bulk-len", "536870912")
	c.waitDone(job)
	checkSame(t, "target", contents(t, c.master(2)), want)
	checkSame(t, "source", contents(t, c.master(1)), nil)
}

// TestPlanMeasuresTheSlots uses two slots that fit on the target individually but not together.
func TestPlanMeasuresTheSlots(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 3})
	var moves []topology.SlotMove
	for i, tag := range []string{"{a}", "{b}"} {
		slot := topology.SlotOf([]byte(tag))
		c.store.Must(topology.SlotsAssign{Ranges: []topology.SlotRange{{Start: slot - 5, End: slot, Group: i + 1}}})
		c.master(i+1).Do(t, "DEBUG", "POPULATE", "1000", tag, "10000")
		moves = append(moves, topology.SlotMove{Start: slot, End: slot, From: i + 1, To: 3})
	}
	c.master(3).Do(t, "CONFIG", "SET", "maxmemory", "20mb")
	c.master(3).Do(t, "CONFIG", "SET", "maxmemory-policy", "volatile-lru")
	check := func(moves []topology.SlotMove) Report {
		report, err := c.idle().Preflight(t.Context(), moves)
		if err != nil {
			t.Fatal(err)
		}
		return report
	}
	one := check(moves[:1])
	total, duration := one.Estimate(c.store.State(), topology.JobOptions{KeysPerSecond: 10})
	if one.Err() != nil || total.Keys != 1000 || total.Bytes < 1e7 || total.Bytes > 1.3e7 || duration != 101*time.Second {
		t.Errorf("one slot: %+v in %v: %v", total, duration, one.Err())
	}
	if err := check(moves).Err(); err == nil || !strings.Contains(err.Error(), "migrate-eviction") {
		t.Errorf("two slots: %v", err)
	}
	c.store.Must(topology.SettingSet{Name: "migrate-eviction", Value: "any"})
	if err := check(moves).Err(); err != nil {
		t.Errorf("with evictions allowed: %v", err)
	}
}

// TestTargetPositionIsRecorded checks that the target's replication position is recorded, so that a failover can reject a replica
// that was down during the migration (SAFETY M5).
func TestTargetPositionIsRecorded(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2, replicas: 1})
	c.assign(1)
	c.fill(1, 100)
	c.servers[2][1].Kill()
	c.lead()
	c.waitDone(c.migrate(topology.JobOptions{}, c.all(1, 2)))
	if at := c.store.State().Groups[2].Migrated; at == nil || at.Offset < 1000 {
		t.Errorf("recorded position: %+v", at)
	}
}

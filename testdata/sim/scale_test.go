package sim

import (
	"flag"
	"maps"
	"slices"
	"testing"
	"time"
)

var (
	machines = flag.Int("machines", 60, "the number of machines in TestManyGroupsFailOver")
	groups   = flag.Int("groups", 20, "the number of groups in TestManyGroupsFailOver")
)

// TestManyGroupsFailOver kills a tenth of the masters at once. It logs the cluster's traffic before that, and the time until all are replaced.
func TestManyGroupsFailOver(t *testing.T) {
	inBubble(t, func(dir string) {
		w, stop := newWorld(dir, 1, Layout{Machines: min(*machines, *groups/4), Groups: *groups, Replicas: 1, External: true})
		if w.form() {
			w.killMasters(t, *groups/10)
		}
		if r := stop(); r.Violations != nil {
			t.Error(r.Violations)
		}
	})
}

func (w *world) killMasters(t *testing.T, count int) {
	const window = 10 * time.Second
	time.Sleep(window)
	sent := w.net.Messages()
	time.Sleep(window)
	t.Logf("%d nodes, %d groups: %.0f messages per second", w.Machines, w.Groups, float64(w.net.Messages()-sent)/window.Seconds())

	before, began := w.current(), time.Now()
	victims := slices.Sorted(maps.Keys(before.Groups))[:count]
	w.do(func() {
		for _, id := range victims {
			s := w.servers[before.Groups[id].Master]
			s.m.occupy() // keeps it from being restarted
			s.m.faults.begin()
			s.kill()
		}
	})
	for s := before; len(victims) > 0; s = w.current() {
		if victims = slices.DeleteFunc(victims, func(id int) bool { return s.Groups[id].Promoted > before.Epoch }); time.Since(began) > time.Minute {
			w.violate("failover", "groups without a master: %v", victims)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Logf("%d groups failed over in %v", count, time.Since(began))
	for id, g := range w.current().Groups {
		if g.Promoted > before.Epoch && w.servers[before.Groups[id].Master].running() {
			w.violate("failover", "group %d has replaced a healthy master", id)
		}
	}
	w.checkWrites()
}

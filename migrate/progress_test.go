package migrate

import (
	"fmt"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestProgressOfFinishedJobsIsDropped(t *testing.T) {
	t.Parallel()
	c := newCluster(t, layout{groups: 2})
	c.assign(1)
	leader := c.lead()
	c.waitDone(c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 1, End: 2, From: 1, To: 2}))
	resptest.WaitFor(t, "the job's progress to be dropped", func() bool {
		leader.mu.Lock()
		defer leader.mu.Unlock()
		return len(leader.progress) == 0
	})
}

func TestReportDue(t *testing.T) {
	t.Parallel()
	const every = 3 * time.Second
	begin := time.Unix(1000, 0)
	previous := reported{at: begin, keys: 10, reason: "no memory"}
	for _, c := range []struct {
		name  string
		was   reported
		after time.Duration
		now   reported
		want  bool
	}{
		{"first", reported{}, 0, reported{keys: 1}, true},
		{"first, nothing done", reported{}, 0, reported{}, false},
		{"same", previous, time.Minute, reported{keys: 10, reason: previous.reason}, false},
		{"keys, soon", previous, every - 1, reported{keys: 11, reason: previous.reason}, false},
		{"keys", previous, every, reported{keys: 11, reason: previous.reason}, true},
		{"another reason", previous, 0, reported{keys: 10, reason: "no replica"}, true},
		{"reason cleared", previous, 0, reported{keys: 10}, true},
	} {
		c.now.at = begin.Add(c.after)
		if got := reportDue(c.was, c.now, every); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

// TestProgressOfStalledJobIsValid checks that the state accepts the report of a job that has been stalled for an hour.
func TestProgressOfStalledJobIsValid(t *testing.T) {
	t.Parallel()
	c := cluster{tb: t, store: newMemStore(t)}
	for id := 1; id <= 2; id++ {
		c.store.Must(topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: fmt.Sprintf("127.0.0.1:%d", id)}}})
	}
	c.assign(1)
	job := c.migrate(topology.JobOptions{}, topology.SlotMove{Start: 1, End: 2, From: 1, To: 2})
	leader := c.idle()
	progress, now := leader.progressOf(job), time.Now()
	progress.sample(now, 1e6)
	progress.add(1000, 0)
	for range 3600 {
		now = now.Add(time.Second)
		progress.sample(now, 1e6)
	}
	p, _ := leader.Live(job)
	c.store.Must(topology.JobReport{ID: job, Progress: p})
}

package trial

import (
	"context"
	"fmt"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/lab"
)

// settle waits until all jobs have finished and every replica has caught up with its master, and reports whether they did.
func (t *trial) settle(ctx context.Context) bool {
	deadline := time.Now().Add(t.opt.JobTimeout)
	reason := ""
	for time.Now().Before(deadline) {
		if reason = t.unsettled(ctx); reason == "" {
			return true
		}
		lab.Sleep(ctx, 200*time.Millisecond)
	}
	t.stuck("not settled %v after the last fault: %s", t.opt.JobTimeout, reason)
	return false
}

func (t *trial) unsettled(ctx context.Context) string {
	for _, n := range t.site.nodes {
		if reply, err := t.site.send(ctx, n, "EXISTS", "x"); err != nil {
			return fmt.Sprintf("node %s: %v %s", n.name, err, reply.Text())
		}
	}
	jobs, err := t.site.sendAny(ctx, "CODIS.JOBS")
	if err != nil {
		return "CODIS.JOBS: " + err.Error()
	}
	for _, row := range jobs.Array {
		f := lab.Fields(row)
		if !topology.JobState(f["state"]).Finished() {
			if f["state"] == string(topology.JobPaused) {
				t.resume(f["id"])
			}
			return fmt.Sprintf("job %s is %s: %s", f["id"], f["state"], f["reason"])
		}
	}
	for _, promotion := range t.watch.promotions(t.site) {
		if promotion.lossy() && !promotion.measured && promotion.kind != topology.PromotionReplace { // the loss of a REPLACE is never measured
			return fmt.Sprintf("the history does not report the loss: %v", promotion)
		}
	}
	return t.unsettledGroups(ctx)
}

// unsettledGroups returns the reason why the groups have not settled, or "". Each group needs a master, and each replica must have
// reached the offset that the master had when it was queried; that offset keeps growing.
func (t *trial) unsettledGroups(ctx context.Context) string {
	masters, err := t.site.masters(ctx)
	if err != nil {
		return err.Error()
	}
	for _, g := range t.site.groups {
		master, err := t.replication(ctx, masters[g.id].master)
		if err != nil {
			return err.Error()
		}
		if masters[g.id].promoting || master.replica {
			return fmt.Sprintf("group %d is without a master", g.id)
		}
		for _, m := range g.servers {
			if m == masters[g.id].master {
				continue
			}
			replica, err := t.replication(ctx, m)
			if err != nil {
				return err.Error()
			}
			if !replica.replica || !replica.linked || replica.offset < master.offset || replica.replID != master.replID {
				return fmt.Sprintf("%s lags behind its master %s: %+v, %+v", m.name, masters[g.id].master.name, replica, master)
			}
		}
	}
	return ""
}

func (t *trial) replication(ctx context.Context, m *member) (s sample, err error) {
	info, err := t.site.send(ctx, m, "INFO", "replication")
	if err == nil {
		s.read(resp.ParseInfo(info.Text()))
	}
	return s, err
}

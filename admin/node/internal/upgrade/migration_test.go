package upgrade_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestUpgradeInMidMove upgrades nodes of state format 4 one at a time during a running, paused or canceled migration. The migration
// must finish with every key intact. New migrations must wait for the upgrade and report that as their reason.
func TestUpgradeInMidMove(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	old := format4.binary(t)
	for _, test := range []struct{ name, subcommand string }{{"running", ""}, {"paused", "PAUSE"}, {"canceled", "CANCEL"}} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			u := &midMove{T: t, nodes: nodetest.StartProcessesOf(t, old), want: map[string]string{}}
			u.fill()
			job := u.halfway(test.subcommand)
			for i, p := range u.nodes {
				p.Stop(nodetest.Within(t, nodetest.Timeout))
				p.Path = nodetest.Binary(t)
				p.Start(t)
				nodetest.Retry(t, p.Addr, "GET", "{"+resptest.Tag(topology.SlotCount-1)+"}") // reads a key whose slot is not migrating
				if i == 0 {
					u.newMovesWait()
				}
			}
			u.end(job, test.subcommand)
			u.check()
		})
	}
}

// TestUpgradeInMidCopy checks that a job that is half copied under state format 5 finishes after a rolling upgrade.
func TestUpgradeInMidCopy(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	u := &midMove{T: t, nodes: nodetest.StartProcessesOf(t, format5.binary(t)), want: map[string]string{}}
	u.fill()
	addr := u.nodes[0].Addr
	job := nodetest.Do(t, addr, "CODIS.MIGRATE", "0", "511", "2", "KEYS", "5").Int
	resptest.WaitFor(t, "the first copies", func() bool { j, _ := nodetest.ReadJob(t, addr, job); return j.Keys > 0 })
	for _, p := range u.nodes {
		p.Stop(nodetest.Within(t, nodetest.Timeout))
		p.Path = nodetest.Binary(t)
		p.Start(t)
		nodetest.Retry(t, p.Addr, "GET", "key:1")
	}
	nodetest.Retry(t, addr, "CODIS.JOB", fmt.Sprint(job), "LIMIT", "KEYS", "0")
	u.end(job, "")
	u.check()
}

// midMove is a cluster that is upgraded during a migration, and the expected values of its keys.
type midMove struct {
	*testing.T
	nodes []*nodetest.Process
	want  map[string]string
}

const upgradeKeys = 3000

func (u *midMove) fill() {
	u.Helper()
	commands := make([][]string, upgradeKeys)
	for i := range commands {
		key := fmt.Sprint("key:", i)
		commands[i], u.want[key] = []string{"SET", key, fmt.Sprint(i)}, fmt.Sprint(i)
	}
	_, err := nodetest.DialNode(u, u.nodes[0].Addr).Pipeline(u.Context(), commands...)
	nodetest.Must(u, err)
}

// halfway starts migrating the slots of group 1. It returns after some keys have moved, clients have changed and deleted keys on
// both sides, and the job has received the subcommand, if any.
func (u *midMove) halfway(subcommand string) (job int64) {
	u.Helper()
	addr := u.nodes[0].Addr
	nodetest.Do(u, addr, "CODIS.CONFIG", "SET", "migrate-batch-slots", "1024")
	last := nodetest.Do(u, addr, "CODIS.SLOTS").Array[0].Array[1].Int
	job = nodetest.Do(u, addr, "CODIS.MIGRATE", "0", fmt.Sprint(last), "2", "KEYS", "200").Int
	nodetest.WaitJob(u, addr, job, "keys to move", func(j nodetest.JobStatus) bool { return j.Keys >= 300 })
	var writes [][]string // one pipeline, so that they finish long before the migration does
	for i := range upgradeKeys {
		key := fmt.Sprint("key:", i)
		switch i % 10 {
		case 0:
			writes = append(writes, []string{"APPEND", key, "+"})
			u.want[key] += "+"
		case 1:
			writes = append(writes, []string{"DEL", key})
			delete(u.want, key)
		}
	}
	replies, err := nodetest.DialNode(u, addr).Pipeline(u.Context(), writes...)
	nodetest.Must(u, err)
	for _, reply := range replies {
		nodetest.Must(u, reply.Err())
	}
	if subcommand != "" {
		nodetest.Do(u, addr, "CODIS.JOB", fmt.Sprint(job), subcommand)
	}
	if j, err := nodetest.ReadJob(u, addr, job); err != nil || len(j.Phases) == 0 || j.Phases[0] == string(topology.BatchCleaning) {
		u.Fatalf("the job is not in the middle: %+v, %v", j, err)
	}
	return job
}

// newMovesWait checks that a job created by an upgraded leader waits while format 4 nodes remain.
func (u *midMove) newMovesWait() {
	u.Helper()
	addr := u.nodes[0].Addr
	nodetest.MakeLeader(u, addr, "n1")
	last := fmt.Sprint(topology.SlotCount - 1)
	job := nodetest.Do(u, addr, "CODIS.MIGRATE", last, last, "1", "FORCE").Int
	nodetest.WaitJob(u, addr, job, "the reason for waiting", func(j nodetest.JobStatus) bool { return strings.Contains(j.Reason, "older version") })
}

// end waits until all jobs have finished.
func (u *midMove) end(job int64, subcommand string) {
	u.Helper()
	addr := u.nodes[0].Addr
	nodetest.WaitJob(u, addr, job, "the batch to end", func(j nodetest.JobStatus) bool { return len(j.Phases) == 0 })
	if subcommand == "PAUSE" {
		_, _ = nodetest.Try(u, addr, "CODIS.JOB", strconv.FormatInt(job, 10), "RESUME") // fails if the paused batch was the last one
	}
	nodetest.WaitFor(u, "all jobs to end", func() error {
		reply, err := nodetest.Try(u, addr, "CODIS.JOBS")
		for _, row := range reply.Array {
			if j := nodetest.JobOf(row); err == nil && !j.Finished() {
				err = fmt.Errorf("%+v", j)
			}
		}
		return err
	})
}

// check verifies every key, and that fsck finds nothing left behind.
func (u *midMove) check() {
	u.Helper()
	client := nodetest.DialNode(u, u.nodes[0].Addr)
	wrong := 0
	for i := range upgradeKeys {
		key := fmt.Sprint("key:", i)
		r, err := client.Do(u.Context(), "GET", key)
		if err != nil || r.Text() != u.want[key] {
			if wrong++; wrong < 5 {
				u.Errorf("%s is %q (%v), want %q", key, r.Text(), err, u.want[key])
			}
		}
	}
	if wrong > 0 {
		u.Errorf("%d keys are wrong", wrong)
	}
	if findings := nodetest.Do(u, u.nodes[0].Addr, "CODIS.FSCK"); len(findings.Array) > 0 {
		u.Errorf("left behind: %s", nodetest.Flat(findings))
	}
}

package nodetest

import (
	"fmt"
	"slices"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/lab"
)

// JobStatus is a parsed reply to CODIS.JOB.
type JobStatus struct {
	State  string
	Phases []string // one per batch
	Keys   int64
	Reason string
}

// ReadJob returns the status of a job.
func ReadJob(tb testing.TB, addr string, id int64) (JobStatus, error) {
	reply, err := Try(tb, addr, "CODIS.JOB", fmt.Sprint(id))
	return JobOf(reply), err
}

// JobOf parses a reply to CODIS.JOB.
func JobOf(reply resp.Reply) JobStatus {
	j := JobStatus{State: lab.Field(reply, "state").Text(), Keys: lab.Field(reply, "keys").Int, Reason: lab.Field(reply, "reason").Text()}
	for _, b := range lab.Field(reply, "batches").Array {
		j.Phases = append(j.Phases, b.Array[1].Text())
	}
	return j
}

// In reports whether the job is in the given state and has a batch in the given phase.
func (j JobStatus) In(state topology.JobState, phase topology.BatchPhase) bool {
	return j.State == string(state) && slices.Contains(j.Phases, string(phase))
}

// Finished reports whether the job is done or canceled.
func (j JobStatus) Finished() bool {
	return j.State == string(topology.JobDone) || j.State == string(topology.JobCancelled)
}

// WaitJob waits until a job meets a condition.
func WaitJob(tb testing.TB, addr string, id int64, what string, ok func(JobStatus) bool) {
	tb.Helper()
	WaitFor(tb, what, func() error {
		j, err := ReadJob(tb, addr, id)
		if err == nil && !ok(j) {
			err = fmt.Errorf("%+v", j)
		}
		return err
	})
}

// WaitDone waits until a job has completed.
func WaitDone(tb testing.TB, addr string, id int64) {
	tb.Helper()
	WaitJob(tb, addr, id, "the job to complete", func(j JobStatus) bool { return j.State == string(topology.JobDone) })
}

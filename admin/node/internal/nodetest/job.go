package nodetest

import (
	"fmt"
	"slices"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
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
func JobOf(reply resp.Reply) (j JobStatus) {
	for i := 0; i+1 < len(reply.Array); i += 2 {
		switch value := reply.Array[i+1]; reply.Array[i].Text() {
		case "state":
			j.State = value.Text()
		case "keys":
			j.Keys = value.Int
		case "reason":
			j.Reason = value.Text()
		case "batches":
			for _, b := range value.Array {
				j.Phases = append(j.Phases, b.Array[1].Text())
			}
		}
	}
	return j
}

// In reports whether the job is in the given state and has a batch in the given phase.
func (j JobStatus) In(state topology.JobState, phase topology.BatchPhase) bool {
	return j.State == string(state) && slices.Contains(j.Phases, string(phase))
}

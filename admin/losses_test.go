package admin

import (
	"testing"

	"codis/raftstore/topology"
)

func TestOnlyProvenLossIsReportedAsLoss(t *testing.T) {
	type (
		bound  = topology.Bound
		writes = topology.LostWrites
	)
	for _, tc := range []struct {
		name string
		loss topology.Loss
		want lossVerdict
	}{
		{"nothing after the divergence point", topology.Loss{}, lossless},
		{"only heartbeats", topology.Loss{Bytes: 90, Writes: &writes{}}, lossless},
		{"crash, and no node lost a write", topology.Loss{Bytes: -1, AtMost: &bound{Nodes: 3}}, lossless},
		{"only expirations", topology.Loss{Bytes: 90, Writes: &writes{Deletions: 2}, AtMost: &bound{Nodes: 3}}, lossless},
		{"unacknowledged writes", topology.Loss{Bytes: 90, Writes: &writes{Writes: 2}, AtMost: &bound{Nodes: 3}}, lossUnknown},
		{"not measured", topology.Loss{Bytes: -1}, lossUnknown},
		{"a node could not count", topology.Loss{Bytes: -1, AtMost: &bound{Nodes: 2, Silent: 1}}, lossUnknown},
		{"only an upper bound", topology.Loss{Bytes: -1, AtMost: &bound{Nodes: 3, Writes: 5}}, lossUnknown},
		{"deletions or expirations", topology.Loss{Bytes: 90, Writes: &writes{Deletions: 2}}, lossUnknown},
		{"counted writes", topology.Loss{Bytes: 90, Writes: &writes{Writes: 2}, AtMost: &bound{Nodes: 3, Writes: 5}}, lossProven},
		{"bytes beyond the backlog", topology.Loss{Bytes: 1 << 30}, lossProven},
	} {
		s := topology.NewState()
		s.Groups[1] = topology.Group{ID: 1, Losses: []topology.Loss{tc.loss}}
		if g := groupsOf(s, nil)[0]; (g.Lost != "") != (tc.want == lossProven) || (g.Unverified != "") != (tc.want == lossUnknown) {
			t.Errorf("%s: lost %q, unverified %q; want verdict %d", tc.name, g.Lost, g.Unverified, tc.want)
		}
	}
}

package admin

import (
	"fmt"
	"slices"
	"time"

	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

// lossVerdict classifies the measured loss of a promotion.
type lossVerdict int

const (
	lossless lossVerdict = iota
	lossUnknown
	lossProven
)

// verdictOf classifies a loss. A byte count alone is not proof of lost writes, because the replication stream also carries
// heartbeats and expirations.
func verdictOf(l topology.Loss) lossVerdict {
	counted, bound := l.Writes, l.AtMost
	noneAcknowledged := bound != nil && bound.Nodes > 0 && bound.Writes == 0
	switch {
	case l.Bytes == 0, counted != nil && counted.Writes+counted.Deletions == 0:
		return lossless
	case noneAcknowledged && bound.Silent == 0 && (counted == nil || counted.Writes == 0):
		return lossless
	case noneAcknowledged && bound.Silent == 0: // the writes were in flight, or came from clients that bypass the nodes
		return lossUnknown
	case counted != nil && counted.Writes > 0, counted == nil && l.Bytes > 0 && !noneAcknowledged:
		return lossProven
	}
	return lossUnknown
}

// lossText describes the latest promotion with the given verdict in one line. It returns "" if there is none.
func lossText(losses []topology.Loss, verdict lossVerdict) Text {
	for _, l := range slices.Backward(losses) {
		if verdictOf(l) != verdict {
			continue
		}
		detail := l.String()
		if l.Bytes < 0 && (l.AtMost == nil || l.AtMost.Writes == 0) { // there is no number to report
			detail = "the former master's last writes could not be checked"
		}
		if l.Note == topology.NoLossFound {
			detail = "a loss is unlikely, because the new master has every write in the old master's AOF"
		}
		return Text(operation.OneLine(fmt.Sprintf("promotion %d, replacing %s (%s): %s", l.Epoch, l.From, time.UnixMilli(l.At).UTC().Format(time.RFC3339), detail)))
	}
	return ""
}

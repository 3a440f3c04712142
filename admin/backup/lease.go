package backup

import (
	"context"
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
	"time"

	"codis/admin"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// rewindLease is a rewind's right to change keys. Clusters before topology.RewindFormat have none.
type rewindLease struct {
	Config
	id string
	// previewed is the cluster's epoch before the first key was compared, or 0 if the cluster has no leases.
	previewed uint64
	renewed   time.Time
}

func newRewindLease(c Config) *rewindLease {
	return &rewindLease{Config: c, id: strings.ToLower(rand.Text()[:8])}
}

// prepare keeps the nodes from pruning the journal files that the rewind will read. If another rewind holds the lease, prepare waits
// long enough for that lease to expire, in case its holder was killed.
func (l *rewindLease) prepare(ctx context.Context) error {
	at := int64(0)
	if !l.At.IsZero() {
		at = l.At.UnixMilli()
	}
	for start, waited := time.Now(), false; ; waited = true {
		var held admin.RewindHeld
		err := l.retry(ctx, &held, "CODIS.REWIND", "HOLD", strconv.FormatInt(at, 10))
		if unsupported(err) || codeOf(err) == topology.CodeUpgrade {
			return nil
		}
		if l.previewed = held.Epoch; codeOf(err) != topology.CodeBusy || time.Since(start) > topology.RewindLease*3/2 {
			return err
		}
		if !waited {
			l.reportf("Waiting for another rewind.")
		}
		if err := period.Sleep(ctx, slowPoll); err != nil {
			return err
		}
	}
}

// begin acquires the lease, and records the rewind in the history. It returns the time to rewind to in order to undo this rewind, or 0.
func (l *rewindLease) begin(ctx context.Context, text string) (undo int64, _ error) {
	command := []string{"CODIS.REWIND", "BEGIN", text}
	if l.renewed = time.Now(); l.previewed != 0 {
		command = append(command, "ID", l.id, "PREVIEWED", fmt.Sprint(l.previewed))
	}
	var begun admin.RewindBegun
	if err := l.retry(ctx, &begun, command...); err != nil && !unsupported(err) {
		return 0, err
	}
	return begun.At, nil
}

// renew extends the lease if a quarter of it has passed. It must be called before each write.
func (l *rewindLease) renew(ctx context.Context) error {
	if l.previewed == 0 || time.Since(l.renewed) < topology.RewindLease/4 {
		return nil
	}
	l.renewed = time.Now()
	return l.retry(ctx, nil, "CODIS.REWIND", "RENEW", l.id)
}

func (l *rewindLease) end(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), topology.RewindLease/4)
	defer cancel()
	if l.previewed != 0 {
		_ = l.call(ctx, nil, "CODIS.REWIND", "RENEW", l.id, "DONE") // otherwise the lease expires
	}
}

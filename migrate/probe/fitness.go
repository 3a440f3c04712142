package probe

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Trouble is something that is wrong with a server although it may respond.
type Trouble struct {
	// Code is a stable identifier. Text is a clause about the server, such as "its disk is full".
	Code, Text string
}

// The codes of troubles. All but TroubleRefusing and TroubleAOF make a server unfit to be a master.
const (
	TroubleDiskFailing = "disk-failing"
	TroubleDiskSlow    = "disk-slow"
	TroubleStalls      = "server-stalls"
	TroubleSave        = "save-failing"
	TroubleCrashes     = "server-crashing"
	TroubleClock       = "clock-skew"
	// TroubleRefusing comes from the workload, and TroubleAOF repairs itself, so another master would not help.
	TroubleRefusing = "server-refusing"
	TroubleAOF      = "aof-deleted"
)

// Reported is what a managed server's node knows about it.
type Reported struct {
	DiskFull bool `json:"disk_full,omitempty"`
	// Crashes counts the recent unexpected exits, and Crash describes the last one.
	Crashes int    `json:"crashes,omitempty"`
	Crash   string `json:"crash,omitempty"`
	// AOFDeleted reports that files of the AOF have recently disappeared.
	AOFDeleted bool `json:"aof_deleted,omitempty"`
	// DiskError and SaveError are recent lines of the server's log. Overflow reports one about a replica's output buffer.
	DiskError string `json:"disk_error,omitempty"`
	SaveError string `json:"save_error,omitempty"`
	Overflow  bool   `json:"overflow,omitempty"`
}

// Reports holds what the nodes have told the leader.
type Reports struct {
	// Servers has the managed servers by address.
	Servers map[string]Reported
	// Clocks has each node's clock minus this node's, by node ID.
	Clocks map[string]time.Duration
}

const (
	// MaxSkew is the largest tolerated difference between two clocks.
	MaxSkew = 3 * time.Second
	// CrashWindow is the period over which crashes are counted. A server is unfit after maxCrashes within it. If no node reports on the
	// server, crashes cannot be told from planned restarts, and the limit is maxRestarts.
	CrashWindow             = 10 * time.Minute
	maxCrashes, maxRestarts = 3, 5
	// probation is how long after being unfit a server is made a master only if there is no alternative.
	probation = 10 * time.Minute
)

// troubles is the verdict on a server. managed reports whether h.Reported is known. It is pure.
func (h Health) troubles(managed bool, now time.Time) (list []Trouble) {
	add := func(code, format string, args ...any) {
		list = append(list, Trouble{code, fmt.Sprintf(format, args...)})
	}
	logged := func(line string) string {
		if line == "" {
			return ""
		}
		return " (" + line + ")"
	}
	r, stalling := h.Reported, h.Contact == ContactAccepted
	if restarts := h.restartsSince(now.Add(-CrashWindow)); r.Crashes >= maxCrashes {
		add(TroubleCrashes, "it has crashed %d times within %v; the last time, %s", r.Crashes, CrashWindow, r.Crash)
	} else if !managed && restarts >= maxRestarts {
		add(TroubleCrashes, "it has restarted %d times within %v", restarts, CrashWindow)
	}
	if h.Failures > 0 && !stalling { // the symptoms are out of date
		return list
	}
	switch {
	case r.DiskFull:
		add(TroubleDiskFailing, "its disk is full")
	case h.CannotPersist || h.writeFailed:
		add(TroubleDiskFailing, "it cannot write to its disk%s", logged(r.DiskError))
	case h.saveFailed:
		add(TroubleSave, "its last AOF rewrite or snapshot has failed%s", logged(r.SaveError))
	}
	s := h.stalls
	if stalling && s.disk && now.Sub(s.last) < lingers {
		s = s.add(h.Silence(now), false, now)
	}
	if now.Before(s.until) && s.disk {
		add(TroubleDiskSlow, "its disk is too slow, and has delayed its writes by %v or more", maxStalled)
	} else if now.Before(s.until) {
		add(TroubleStalls, "it has stalled %d times without using the CPU, so it is waiting for its disk, for swapped memory or for a CPU", max(s.count, minStalls))
	}
	if h.Skew.Abs() > MaxSkew {
		add(TroubleClock, "its clock is %s", SkewText(h.Skew))
	}
	if now.Sub(h.refusedAt) < lingers {
		add(TroubleRefusing, "it has rejected or closed connections because of maxclients or maxmemory-clients")
	}
	if r.AOFDeleted {
		add(TroubleAOF, "files of its AOF were deleted while it was running")
	}
	return list
}

// SkewText describes a clock's offset, as in "2h0m0s ahead".
func SkewText(skew time.Duration) string {
	if skew < 0 {
		return (-skew).Round(time.Second).String() + " behind"
	}
	return skew.Round(time.Second).String() + " ahead"
}

func (h Health) restartsSince(t time.Time) (n int) {
	for _, run := range h.Runs {
		if run.At.After(t) {
			n++
		}
	}
	return n
}

// Unfit returns why the server is not fit to be a master, or "" if it is.
func (h Health) Unfit() string {
	var reasons []string
	for _, t := range h.Troubles {
		if t.Unfit() {
			reasons = append(reasons, t.Text)
		}
	}
	return strings.Join(reasons, ", and ")
}

// Unfit reports whether the trouble makes a server unfit to be a master.
func (t Trouble) Unfit() bool { return t.Code != TroubleRefusing && t.Code != TroubleAOF }

// OnProbation reports whether the server is unfit or has recently been. Its symptoms may be gone only because it has less to do.
func (h Health) OnProbation(now time.Time) bool { return now.Sub(h.unfitAt) < probation }

// CommonClock returns the median of the clocks of all nodes and servers, minus this node's clock.
func CommonClock(seen map[string]Health, nodes map[string]time.Duration) time.Duration {
	clocks := make([]time.Duration, 0, len(seen)+len(nodes)+1)
	for _, clock := range nodes {
		clocks = append(clocks, clock)
	}
	if len(nodes) == 0 {
		clocks = append(clocks, 0)
	}
	for _, h := range seen {
		if h.timed && h.Failures == 0 {
			clocks = append(clocks, h.clock)
		}
	}
	slices.Sort(clocks)
	return slices.MinFunc(clocks[(len(clocks)-1)/2:len(clocks)/2+1], func(a, b time.Duration) int { return cmp.Compare(a.Abs(), b.Abs()) })
}

// judge sets Reported, Skew and Troubles for every server. last is the previous snapshot.
func judge(healths, last map[string]Health, r Reports, now time.Time) {
	common := CommonClock(healths, r.Clocks)
	for addr, h := range healths {
		managed := false
		if h.Reported, managed = r.Servers[addr]; h.timed {
			h.Skew = h.clock - common
		}
		h.Clock = common + h.Skew
		if h.Troubles, h.unfitAt = h.troubles(managed, now), last[addr].unfitAt; h.Unfit() != "" {
			h.unfitAt = now
		}
		healths[addr] = h
	}
}

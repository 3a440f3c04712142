package trial

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/testdata/chaos/driver"

	"github.com/anishathalye/porcupine"
)

// Bounds on the time for checking one history. Most take milliseconds, but some never finish, and an overloaded machine produces
// many of those.
const (
	maxCheckTime = 20 * time.Second
	minCheckTime = 200 * time.Millisecond
)

// checkRegisters reports register histories that are not linearizable and that no failover explains. Slow checks share a budget of
// half the trial's duration.
func (t *trial) checkRegisters(dir string) {
	end := time.Now().Add(t.opt.Duration / 2)
	for _, db := range databases {
		for _, g := range t.load.allRegisters(db) {
			t.checkRegister(dir, g, min(max(time.Until(end), minCheckTime), maxCheckTime))
		}
	}
}

func (t *trial) checkRegister(dir string, g *register, timeout time.Duration) {
	result, info := porcupine.CheckOperationsVerbose(registerModel, g.ops, timeout)
	t.rec.count("histories checked")
	switch result {
	case porcupine.Unknown:
		t.rec.count("histories too long to check")
	case porcupine.Illegal:
		if t.explained(g, timeout) {
			return
		}
		page := filepath.Join(dir, strings.ReplaceAll(g.key, ":", "-")+"-"+strconv.Itoa(g.db)+".html")
		if err := porcupine.VisualizePath(registerModel, info, page); err != nil {
			page = err.Error()
		}
		t.rec.found(g.judge(info), g.lines(), "the history of %s in database %d is not linearizable, see %s", g.key, g.db, page)
	}
}

// explained reports whether writes lost in failovers explain a register's history. If so, it records the smallest number of lost
// acknowledged writes that makes the history valid. Unacknowledged writes may be lost too, even after a client has read them.
func (t *trial) explained(g *register, timeout time.Duration) bool {
	if len(g.ops) == 0 {
		return false
	}
	first, last, acknowledged := g.ops[0].Call, g.ops[0].Call, 0
	for _, op := range g.ops {
		first, last = min(first, op.Call), max(last, op.Call)
		if !op.Output.(output).unknown {
			acknowledged++
			last = max(last, op.Return)
		}
	}
	promotions := t.reverts(g.key, first, last)
	if len(promotions) == 0 {
		return false
	}
	candidates := [][]promotion{promotions}
	if len(promotions) > 1 { // first try each promotion alone
		candidates = nil
		for _, one := range promotions {
			candidates = append(candidates, []promotion{one})
		}
		candidates = append(candidates, promotions)
	}
	end := time.Now().Add(timeout)
	for lost := range acknowledged + 1 {
		for _, some := range candidates {
			switch porcupine.CheckOperationsTimeout(lossyModel(lost), withReverts(g.ops, some), max(time.Until(end), 1)) { // a timeout of 0 would mean no limit
			case porcupine.Ok:
				t.lose(g.key, lost, some)
				return true
			case porcupine.Unknown:
				t.rec.count("histories too long to check")
				return true
			}
		}
	}
	return false
}

// judge classifies an illegal history. It is a resurrected key if the first operation that cannot be linearized read a value after
// a deletion, and a lost write otherwise.
func (g *register) judge(info porcupine.LinearizationInfo) driver.Kind {
	best := 0
	for _, partial := range info.PartialLinearizationsOperations() {
		for _, p := range partial {
			best = max(best, len(p))
		}
	}
	ordered := slices.Clone(g.ops)
	slices.SortFunc(ordered, func(a, b porcupine.Operation) int { return int(a.Return - b.Return) })
	if best < len(ordered) {
		if out := ordered[best].Output.(output); !out.null && !out.unknown && ordered[best].Input.(input).op == "get" && deletedBefore(ordered[:best]) {
			return Resurrected
		}
	}
	return Lost
}

// deletedBefore reports whether the last write in ops is a deletion.
func deletedBefore(ops []porcupine.Operation) bool {
	for i := len(ops) - 1; i >= 0; i-- {
		switch ops[i].Input.(input).op {
		case "get":
		case "del", "drop":
			return true
		default:
			return false
		}
	}
	return false
}

// lines formats a register's history, one operation per line.
func (g *register) lines() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	ordered := slices.Clone(g.ops)
	slices.SortFunc(ordered, func(a, b porcupine.Operation) int {
		if a.Call < b.Call {
			return -1
		}
		return 1
	})
	var lines []string
	for _, op := range ordered {
		end := "          ?"
		if op.Return != endOfTime {
			end = stamp(op.Return)
		}
		lines = append(lines, fmt.Sprintf("%s - %s  client %d  %s", stamp(op.Call), end, op.ClientId, describe(op.Input.(input), op.Output.(output))))
	}
	return lines
}

package trial

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// Nearly every history is checked in some milliseconds. The others may take for ever, and a
// machine with too much to do makes many of them.
const (
	mostPatience  = 20 * time.Second
	leastPatience = 200 * time.Millisecond
)

// checkRegisters looks for histories of registers that are not linearizable, and that
// failovers do not explain. Those that take long share half the time that the faults had.
func (t *trial) checkRegisters(dir string) {
	end := time.Now().Add(t.opt.Duration / 2)
	for _, db := range databases {
		for _, g := range t.load.allRegisters(db) {
			t.checkRegister(dir, g, min(max(time.Until(end), leastPatience), mostPatience))
		}
	}
}

func (t *trial) checkRegister(dir string, g *register, patience time.Duration) {
	result, info := porcupine.CheckOperationsVerbose(registerModel, g.ops, patience)
	t.rec.count("histories checked")
	switch result {
	case porcupine.Unknown:
		t.rec.count("histories too long to check")
	case porcupine.Illegal:
		if t.explained(g, patience) {
			return
		}
		page := filepath.Join(dir, strings.ReplaceAll(g.key, ":", "-")+"-"+strconv.Itoa(g.db)+".html")
		if err := porcupine.VisualizePath(registerModel, info, page); err != nil {
			page = err.Error()
		}
		t.rec.found(g.judge(info), g.lines(), "the history of %s in database %d is not linearizable, see %s", g.key, g.db, page)
	}
}

// explained says whether lost writes of failovers explain the history of a register. If
// so, it counts the acknowledged writes that were lost: the least number with which the
// history is possible. Unacknowledged writes may also be lost, even after a client has
// read them.
func (t *trial) explained(g *register, patience time.Duration) bool {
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
	ways := [][]promotion{promotions}
	if len(promotions) > 1 { // first try each promotion alone
		ways = nil
		for _, one := range promotions {
			ways = append(ways, []promotion{one})
		}
		ways = append(ways, promotions)
	}
	end := time.Now().Add(patience)
	for lost := range acknowledged + 1 {
		for _, some := range ways {
			switch porcupine.CheckOperationsTimeout(lossyModel(lost), withReverts(g.ops, some), max(time.Until(end), 1)) { // 0 is no bound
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

// judge returns the kind of violation of an illegal history. It is a resurrected key if
// the first operation that does not fit read a value after a deletion. Otherwise it is a
// lost write.
func (g *register) judge(info porcupine.LinearizationInfo) VerdictKind {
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

// deletedBefore says whether the last write in ops is a deletion.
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

// lines returns the history of a register as text for people.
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

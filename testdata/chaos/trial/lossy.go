package trial

import (
	"slices"
	"strconv"
	"strings"

	"github.com/anishathalye/porcupine"
)

// withReverts adds two operations per promotion to a history. Writes after "doubt" may be lost, and "revert" undoes any suffix of
// them.
func withReverts(ops []porcupine.Operation, promotions []promotion) []porcupine.Operation {
	ops = slices.Clone(ops)
	for i, t := range promotions {
		id := 1000 + i
		ops = append(ops,
			porcupine.Operation{ClientId: id, Input: input{op: "doubt"}, Output: output{}, Call: t.since, Return: t.since},
			porcupine.Operation{ClientId: id, Input: input{op: "revert"}, Output: output{}, Call: t.begin, Return: t.end})
	}
	return ops
}

// doubtful is a register's state in lossyModel: its value and the earlier values that a failover may restore.
type doubtful struct {
	value
	// open is the number of promotions between their "doubt" and "revert" operations. Writes may be lost while it is positive.
	open int
	// trail encodes the state before each write that may be lost, oldest first. lost is the number of acknowledged writes undone so
	// far.
	trail string
	lost  int
}

// former is one state in a trail.
type former struct {
	value
	acknowledged bool // whether the write that replaced it was acknowledged
}

const trailEnd = "\x00"

func (f former) String() string {
	return strconv.FormatBool(f.exists) + " " + strconv.FormatBool(f.acknowledged) + " " + f.text + trailEnd
}

func formers(trail string) []former {
	var list []former
	for text := range strings.SplitSeq(strings.TrimSuffix(trail, trailEnd), trailEnd) {
		if parts := strings.SplitN(text, " ", 3); len(parts) == 3 {
			list = append(list, former{value{parts[0] == "true", parts[2]}, parts[1] == "true"})
		}
	}
	return list
}

// lossyModel extends registerModel with failovers. Each may undo the most recent writes, up to a total of limit acknowledged
// writes.
func lossyModel(limit int) porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{doubtful{}} },
		Step: func(state, in, out any) []any { return stepLossy(state.(doubtful), in.(input), out.(output), limit) },
	}
	return m.ToModel()
}

func stepLossy(s doubtful, in input, out output, limit int) []any {
	switch in.op {
	case "doubt":
		s.open++
		return []any{s}
	case "revert":
		return s.revert(limit)
	}
	next, want := step(s.value, in)
	if !out.unknown && out != want {
		return nil
	}
	if s.open > 0 && in.op != "get" {
		s.trail += former{s.value, !out.unknown}.String()
	}
	s.value = next
	return []any{s}
}

// revert returns every state in which a failover may leave the register.
func (s doubtful) revert(limit int) []any {
	trail := formers(s.trail)
	s.open--
	var all []any
	add := func(kept int, v value, lost int) {
		next := doubtful{value: v, open: s.open, lost: s.lost + lost}
		if s.open > 0 {
			for _, f := range trail[:kept] {
				next.trail += f.String()
			}
		}
		all = append(all, next)
	}
	add(len(trail), s.value, 0)
	for i, lost := len(trail)-1, 0; i >= 0; i-- {
		if trail[i].acknowledged {
			lost++
		}
		if s.lost+lost > limit {
			break
		}
		add(i, trail[i].value, lost)
	}
	return all
}

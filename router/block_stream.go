package router

import (
	"bytes"
	"slices"

	"codis/router/internal/compose"
	"codis/router/resp"
)

// isLastID reports whether an XREAD ID depends on the stream's last entry.
func isLastID(id []byte) bool { return string(id) == "$" || string(id) == "+" }

// resolveLastIDs replaces each $ in XREAD with the ID of the stream's last entry. Resending $ would never return anything, and resending
// + for an empty stream could skip entries (COMMANDS B10).
func (w *blocked) resolveLastIDs(args [][]byte, keys []int) {
	w.taking = true
	args = cloneArgs(args)
	ids := args[keys[len(keys)-1]+1:]
	var wanted []int
	for i, id := range ids {
		if i < len(keys) && isLastID(id) {
			wanted = append(wanted, i)
		}
	}
	missing, single := len(wanted), !slices.ContainsFunc(ids, func(id []byte) bool { return string(id) != "+" })
	for _, i := range wanted {
		frame := resp.AppendCommandStrings(nil, "XREVRANGE", string(args[keys[i]]), "+", "-", "COUNT", "1")
		if ids[i][0] == '+' { // older servers reject it
			frame = resp.AppendCommandStrings(nil, "XREAD", "STREAMS", string(args[keys[i]]), "+")
		}
		sent := w.read(w.s.l.table.Placement.Slot(w.s.db, args[keys[i]]), frame, func(reply []byte, _ bool) {
			if w.s.blocked != w {
				return
			}
			r, _, err := resp.ParseReply(reply)
			if err != nil || r.Err() != nil {
				w.finish(reply)
				return
			}
			if len(r.Array) == 0 {
				ids[i] = []byte("0-0")
			} else if ids[i][0] == '$' && len(r.Array[0].Array) > 0 {
				ids[i] = bytes.Clone(r.Array[0].Array[0].Str)
			}
			if missing--; missing == 0 {
				if single { // + returns one entry
					args = slices.Insert(args, keys[0]-1, []byte("COUNT"), []byte("1"))
				}
				if w.streams != nil {
					w.streams = w.streamsOf(args)
				}
				read, _ := w.cmd.ParseStreamRead(args) // already validated by parse
				w.takes[0] = resp.AppendCommand(nil, read.Args...)
				for _, e := range w.entries {
					e.take = w.takes[0]
				}
				w.attempt()
			}
		})
		if !sent && w.s.blocked == w {
			w.finish([]byte("-TRYAGAIN cannot read the stream's last ID right now\r\n"))
			return
		}
	}
}

// streamsOf returns the non-blocking form of a valid XREAD.
func (w *blocked) streamsOf(args [][]byte) *compose.Call {
	read, _ := w.cmd.ParseStreamRead(args)
	keys, _ := w.cmd.AppendKeys(nil, read.Args)
	return newCall(w.cmd, read.Args, keys)
}

// readStreams is sendTake for an XREAD on several slots. The streams of a group that is unavailable do not hold up the others.
func (w *blocked) readStreams(done func(reply []byte)) {
	steps := w.streams.PerKey()
	replies, missing := make([][]byte, len(steps)), 1
	arrive := func() {
		if missing--; missing > 0 || w.s.blocked != w {
			return
		}
		got := slices.DeleteFunc(replies, func(reply []byte) bool { return reply == nil })
		if reply := compose.Concat(append(got, w.s.nullArray())); len(got) == len(steps) || !isEmpty(reply) {
			done(reply)
		} else {
			done(nil)
		}
	}
	for i, step := range steps {
		slot := w.s.l.table.Placement.Slot(w.s.db, []byte(step.Args[len(step.Args)-2]))
		if w.read(slot, resp.AppendCommandStrings(nil, step.Args...), func(reply []byte, lost bool) {
			if !lost && !isTransient(reply) {
				replies[i] = bytes.Clone(reply)
			}
			arrive()
		}) {
			missing++
		}
	}
	arrive()
}

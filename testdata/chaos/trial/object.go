package trial

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"codis/router/resp"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab/ledger"
)

// object is a key of a collection type, or two such keys in one slot. One client writes it and all clients read it. The writes are
// totally ordered, so a read must return a state that was current between its request and its reply. After a write with an unknown
// outcome, the object is retired, and its final state must be the one before or after that write.
type object struct {
	kind string
	tag  string // the hash tag; keys are {tag}a and {tag}b
	db   int

	mu sync.Mutex
	// states holds the recent states, oldest first. The last is the current state, or the result of the write in flight.
	states  []objectState
	model   model
	history []string
	retired bool

	// These fields are the replayer's input: the object's creation time, all writes and observations since then, and the first
	// finding about it.
	born   int64
	writes []objectWrite
	seen   []observation
	doubt  *driver.Finding
}

type objectState struct {
	digest string
	// The state may be observed from the time its write was sent (from) until the next write was acknowledged (to). The latter is 0
	// while the state is current.
	from, to int64
	// maybe is set if the write that produced this state has not been acknowledged.
	maybe bool
}

// keptStates is the number of recent states that an object retains. It exceeds the number of writes that can happen during one
// read.
const keptStates, keptHistory = 4096, 40

// model is the immutable expected state of an object, and generates commands that change it.
type model interface {
	// next returns a random change.
	next(r *rand.Rand, keys [2]string, tag string) change
	// read returns one command that reads the whole object.
	read(keys [2]string) []string
	// digest returns the expected reply to read.
	digest() string
	// empty reports whether the object has no keys.
	empty() bool
}

// change is a command, the resulting state, and the expected reply.
type change struct {
	cmd  []string
	next model
	want string
}

func newObject(kind, tag string, db int, at int64) *object {
	o := &object{kind: kind, tag: tag, db: db, model: models[kind], born: at}
	o.states = []objectState{{digest: o.model.digest()}}
	return o
}

func (o *object) keys() [2]string { return [2]string{"{" + o.tag + "}a", "{" + o.tag + "}b"} }

// begin records that a change is about to be sent.
func (o *object) begin(c change, at int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.states = append(o.states, objectState{digest: c.next.digest(), from: at, maybe: true})
	if len(o.states) > keptStates {
		o.states = slices.Delete(o.states, 0, keptStates/2)
	}
}

// end records the outcome of a change, and reports whether the reply was incorrect.
func (o *object) end(c change, o2 ledger.Outcome, reply resp.Reply, begin, at int64) (wrong bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	last := len(o.states) - 1
	switch o2 {
	case ledger.Done:
		o.model = c.next
		o.states[last].maybe = false
		o.states[last-1].to = at
		wrong = flat(reply) != c.want
	case ledger.Failed: // the state never existed
		o.states = o.states[:last]
	case ledger.Unknown:
		o.retired = true
	}
	if o2 != ledger.Failed {
		o.writes = append(o.writes, objectWrite{cmd: c.cmd, reply: flat(reply), begin: begin, end: at, unknown: o2 == ledger.Unknown})
	}
	line := fmt.Sprintf("%s - %s  %s -> ", stamp(begin), stamp(at), strings.Join(c.cmd, " "))
	if o2 == ledger.Done {
		line += flat(reply)
	} else {
		line += o2.String() + " " + flat(reply)
	}
	if wrong {
		line += "   wanted " + c.want
	}
	o.note(line)
	return wrong
}

func (o *object) note(line string) {
	o.history = append(o.history, line)
	if len(o.history) > keptHistory {
		o.history = slices.Delete(o.history, 0, 1)
	}
}

// see records an observation and reports whether it is valid.
func (o *object) see(s observation) bool {
	o.mu.Lock()
	o.seen = append(o.seen, s)
	o.mu.Unlock()
	return o.allows(s.digest, s.begin, s.end)
}

// suspect records the first finding about the object. It is reported later unless a failover explains it.
func (o *object) suspect(kind driver.Kind, format string, args ...any) {
	history := o.historyLines()
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.retired = true; o.doubt == nil {
		o.doubt = &driver.Finding{Kind: kind, Text: fmt.Sprintf(format, args...), History: history}
	}
}

// allows reports whether the object may have had a digest at some point between two times.
func (o *object) allows(digest string, from, to int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, s := range o.states {
		if s.digest != digest || s.from > to {
			continue
		}
		if s.to == 0 || s.to >= from || i == len(o.states)-1 {
			return true
		}
	}
	return false
}

// isRetired reports whether the object is no longer written.
func (o *object) isRetired() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.retired
}

// judge classifies the violation that an invalid digest represents.
func (o *object) judge(digest string) driver.Kind {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.model.empty() {
		return Resurrected
	}
	for _, s := range o.states {
		if s.digest == digest {
			return Lost
		}
	}
	return Wrong
}

// last returns the digests that are valid at the end of the run.
func (o *object) last() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := len(o.states)
	if o.states[n-1].maybe && n > 1 {
		return []string{o.states[n-2].digest, o.states[n-1].digest}
	}
	return []string{o.states[n-1].digest}
}

func (o *object) historyLines() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	lines := slices.Clone(o.history)
	for _, s := range o.states[max(0, len(o.states)-3):] {
		lines = append(lines, fmt.Sprintf("state from %s to %s maybe=%t: %s", stamp(s.from), stamp(s.to), s.maybe, s.digest))
	}
	return lines
}

// flat formats a reply as one line.
func flat(r resp.Reply) string {
	switch r.Kind {
	case resp.KindNil:
		return "nil"
	case resp.KindArray:
		parts := make([]string, len(r.Array))
		for i, e := range r.Array {
			parts[i] = flat(e)
		}
		return "[" + strings.Join(parts, " ") + "]"
	}
	return r.Text()
}

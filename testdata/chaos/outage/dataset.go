package outage

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"codis/testdata/lab/ledger"
)

const (
	writeInterval = 25 * time.Millisecond
	// rotateAfter is the number of writes after which a client moves to the next node.
	rotateAfter = 20
)

// writes is a set of writes: their sequence numbers and the times at which they were sent.
type writes map[int]time.Time

func (w writes) without(other writes) writes {
	return w.filter(func(n int) bool { _, has := other[n]; return !has })
}

func (w writes) within(other writes) writes { return w.without(w.without(other)) }

func (w writes) sentAfter(t time.Time) writes {
	return w.filter(func(n int) bool { return w[n].After(t) })
}

func (w writes) filter(keep func(n int) bool) writes {
	kept := maps.Clone(w)
	maps.DeleteFunc(kept, func(n int, _ time.Time) bool { return !keep(n) })
	return kept
}

// span returns the time between the first and the last write. The set must not be empty.
func (w writes) span() time.Duration {
	numbers := slices.Sorted(maps.Keys(w))
	return w[numbers[len(w)-1]].Sub(w[numbers[0]])
}

func (w writes) String() string {
	if len(w) == 0 {
		return "no writes"
	}
	numbers := slices.Sorted(maps.Keys(w))
	return fmt.Sprintf("%d writes (#%d to #%d)", len(w), numbers[0], numbers[len(w)-1])
}

// dataSet is the data that one client writes. Write n adds the field n to a hash, so any copy of the data shows exactly which
// writes it contains.
type dataSet struct {
	ledger.Ledger
	prefix string
	oneKey bool
	// newCommands makes every other write an HSETEX, which servers before Redis 8 reject.
	newCommands atomic.Bool
}

// run writes through each node in turn until ctx is canceled.
func (l *dataSet) run(ctx context.Context, addrs func() []string) {
	l.Run(ctx, ledger.Load{Addrs: addrs, Clients: 1, Command: l.command, Interval: writeInterval, Rotate: rotateAfter, Timeout: requestTimeout})
}

// key returns the key of write n.
func (l *dataSet) key(n int) string {
	if l.oneKey {
		return l.prefix
	}
	return l.prefix + strconv.Itoa(n)
}

func (l *dataSet) command(_, n int) []string {
	key, name := l.key(n), strconv.Itoa(n)
	if l.newCommands.Load() && n%2 == 0 {
		return []string{"HSETEX", key, "FIELDS", "1", name, "x"}
	}
	return []string{"HSET", key, name, "x"}
}

func (l *dataSet) acknowledged() writes { return l.Acknowledged() }

// await waits until n more writes have been acknowledged.
func (l *dataSet) await(ctx context.Context, n int) error {
	began := time.Now()
	return eventually(ctx, func() error {
		if got := len(l.acknowledged().sentAfter(began)); got < n {
			return fmt.Errorf("only %d of %d writes were acknowledged", got, n)
		}
		return nil
	})
}

// listFields lists the hash fields of a data set. It is a Lua script, so that the read is atomic.
const listFields = `local all = {}
for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
	for _, name in ipairs(redis.call('HKEYS', key)) do all[#all+1] = tonumber(name) end
end
return all`

// read returns the writes that a server has, acknowledged or not.
func (l *dataSet) read(ctx context.Context, addr string) (writes, error) {
	reply, err := do(ctx, addr, "EVAL", listFields, "0", l.prefix+"*")
	found := writes{}
	for _, n := range reply.Array {
		found[int(n.Int)] = l.SentAt(int(n.Int))
	}
	return found, err
}

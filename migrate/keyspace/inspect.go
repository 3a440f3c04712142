package keyspace

import (
	"context"
	"errors"
	"math"
	"strconv"
	"strings"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Place says what a key of a slot is to the server that has it.
type Place uint8

const (
	// PlaceOwn: the server's group serves the slot, or moves it, or has just done so.
	PlaceOwn Place = iota
	// PlaceForeign: another group serves the slot, so no client sees the key.
	PlaceForeign
	// PlaceUnserved: no group serves the slot.
	PlaceUnserved
)

// Question says what Inspect is to look for.
type Question struct {
	Target redis.Target
	// Placement maps keys to slots.
	Placement *topology.Placement
	// MaxKeys says that a sample is enough: Inspect ends early after so many keys, or at the deadline of its context. 0
	// means all keys.
	MaxKeys int64
	// Databases is how many clients can use; 0 means all.
	Databases int
	// Place says what a key of a slot is to the server. It is called once for each key. All
	// these functions are called on Inspect's own goroutine.
	Place func(slot int) Place
	// Over says whether the batch of an epoch is over, so that nothing needs its reserved
	// keys any more. Beyond says whether the cluster has not reached an epoch yet. Without
	// them no reserved key is looked at.
	Over, Beyond func(epoch uint64) bool
}

// Findings is what Inspect found. SCAN may show a key twice while tables grow or
// shrink, so the numbers of keys are "about".
type Findings struct {
	// Keys is how many were looked at. Partial says that there are more, see Question.MaxKeys.
	Keys              int64
	Partial           bool
	Foreign, Unserved Count
	// Hidden are keys in databases that clients can't use.
	Hidden Count
	// Unknown are keys with reserved names that this version does not use.
	Unknown Count
	// LeftOver has the reserved keys of moves that are over. Others has those of another
	// cluster, to which the server belonged before; its group's key is among them.
	LeftOver, Others []Reserved
	// Ticket says that a rescue of the server's keys was not finished. Brought has the
	// notes of keys that rescues have brought to the server.
	Ticket  bool
	Brought []Reserved
}

// Count is a number of keys, and one of them: quoted, cut to a length that can be
// printed, and its database.
type Count struct {
	Keys    int64
	Example string
	DB      int
}

func (c *Count) add(key []byte, db int) {
	c.Keys++
	if c.Example == "" {
		c.Example, c.DB = show(key), db
	}
}

// Reserved is a reserved key in one database. Its epoch is in its name, or is its value.
type Reserved struct {
	DB    int
	Name  string
	Epoch uint64
}

// Inspect looks at all keys of a server, in all databases. It changes nothing.
func Inspect(ctx context.Context, q Question) (Findings, error) {
	c, err := redis.Dial(ctx, q.Target)
	if err != nil {
		return Findings{}, err
	}
	defer c.Close()
	var found Findings
	seen := map[Reserved]bool{}
	for page, err := range Pages(ctx, c.Do) {
		if q.MaxKeys > 0 && (found.Keys >= q.MaxKeys || errors.Is(ctx.Err(), context.DeadlineExceeded) && found.Keys > 0) {
			found.Partial = true
			break
		}
		if err == nil {
			err = found.add(ctx, c, q, page, seen)
		}
		if err != nil {
			return found, redis.Explain(c.Addr(), err)
		}
	}
	return found, nil
}

// add takes in a page. seen has the reserved keys so far, since SCAN may show them twice.
func (f *Findings) add(ctx context.Context, c *resp.Client, q Question, p Page, seen map[Reserved]bool) error {
	f.Keys += int64(len(p.Keys))
	for _, key := range p.Keys {
		if q.Databases > 0 && p.DB >= q.Databases {
			f.Hidden.add(key.Name, p.DB)
			continue
		}
		switch q.Place(q.Placement.Slot(p.DB, key.Name)) {
		case PlaceForeign:
			f.Foreign.add(key.Name, p.DB)
		case PlaceUnserved:
			f.Unserved.add(key.Name, p.DB)
		}
	}
	if q.Over == nil {
		return nil
	}
	for _, name := range p.Reserved {
		r, known, err := look(ctx, c, Reserved{DB: p.DB, Name: string(name)})
		switch {
		case err != nil:
			return err
		case !known:
			f.Unknown.add(name, p.DB)
		case !seen[r]:
			seen[r] = true
			f.addReserved(r, q)
		}
	}
	return nil
}

// exampleBytes is how much of an example key is shown.
const exampleBytes = 64

// show quotes a key: keys are any bytes, of any length.
func show(key []byte) string {
	if len(key) > exampleBytes {
		return strconv.QuoteToASCII(string(key[:exampleBytes])) + "..."
	}
	return strconv.QuoteToASCII(string(key))
}

// addReserved adds a reserved key to the findings, unless it expires by itself.
func (f *Findings) addReserved(r Reserved, q Question) {
	switch {
	case r.Name == fence.TicketKey:
		f.Ticket = true
	case strings.HasPrefix(r.Name, fence.BroughtPrefix):
		f.Brought = append(f.Brought, r)
	case r.Epoch == going, r.Name == fence.HeartbeatKey:
	case q.Beyond(r.Epoch):
		f.Others = append(f.Others, r)
	case r.Name != fence.GroupKey && q.Over(r.Epoch): // the group's key stays
		f.LeftOver = append(f.LeftOver, r)
	}
}

// going stands for the epoch of a key that expires by itself. No log reaches it.
const going = math.MaxUint64

// look finds out the epoch of a reserved key. known says that this version uses its name. A
// key that should have an expiry and has none is treated like one that needs none.
func look(ctx context.Context, c *resp.Client, r Reserved) (_ Reserved, known bool, err error) {
	parsed, ok := fence.ParseKey([]byte(r.Name))
	if !ok || parsed.Slot >= topology.SlotCount {
		return r, false, nil
	}
	r.Epoch = parsed.Epoch
	switch {
	case parsed.Kind == fence.KindGroup:
		value, err := c.Do(ctx, "GET", r.Name)
		if err != nil || value.IsNil() {
			r.Epoch = going
			return r, true, err
		}
		r.Epoch, err = strconv.ParseUint(value.Text(), 10, 64)
		return r, err == nil, nil
	case parsed.Kind.Expires():
		left, err := c.Do(ctx, "PTTL", r.Name)
		if left.Int != -1 {
			r.Epoch = going
		}
		return r, true, err
	}
	return r, true, nil
}

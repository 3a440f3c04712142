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

// Place classifies a key by the owner of its slot, relative to the server that stores the key.
type Place uint8

const (
	// PlaceOwn means that the server's group serves the slot, is migrating it, or has just migrated it.
	PlaceOwn Place = iota
	// PlaceForeign means that another group serves the slot, so clients cannot see the key.
	PlaceForeign
	// PlaceUnserved means that no group serves the slot.
	PlaceUnserved
)

// Question holds the parameters of Inspect. Its callbacks run on the goroutine that calls Inspect.
type Question struct {
	Target redis.Target
	// Placement maps keys to slots.
	Placement *topology.Placement
	// MaxKeys, if positive, makes Inspect stop after this many keys or at its context's deadline.
	MaxKeys int64
	// Databases is the number of databases that clients can use; 0 means all.
	Databases int
	// Place classifies a slot. It is called once per key.
	Place func(slot int) Place
	// Over reports whether the batch with the given epoch has finished and no longer needs its reserved keys. Beyond reports
	// whether an epoch is higher than the cluster's. If these functions are nil, reserved keys are not inspected.
	Over, Beyond func(epoch uint64) bool
}

// Findings is the result of Inspect. Key counts are approximate, because SCAN may repeat keys during rehashing.
type Findings struct {
	// Keys is the number of keys inspected. Partial is true if the scan stopped early; see Question.MaxKeys.
	Keys              int64
	Partial           bool
	Foreign, Unserved Count
	// Hidden counts the keys in databases that clients cannot use.
	Hidden Count
	// Quarantined counts the orphans that rule jobs have renamed, and the values of renames that had no name to go to. The example is an original name.
	Quarantined Count
	// Unknown counts the reserved keys whose names this version does not recognize.
	Unknown Count
	// LeftOver lists the reserved keys of finished migrations. Others lists the reserved keys, including fence.GroupKey, of a
	// cluster that the server previously belonged to.
	LeftOver, Others []Reserved
	// Ticket is true if a rescue of the server's keys was interrupted. Brought lists the rescue journals stored on the server.
	Ticket  bool
	Brought []Reserved
}

// Count is a number of keys with one example, which is quoted and truncated for display. DB is the example's database.
type Count struct {
	Keys    int64
	Example string
	DB      int
}

func (c *Count) add(key []byte, db int) {
	c.Keys++
	if c.Example == "" {
		c.Example, c.DB = quoteKey(key), db
	}
}

// Reserved is a reserved key in one database. Its epoch comes from its name or its value.
type Reserved struct {
	DB    int
	Name  string
	Epoch uint64
}

// Inspect scans all databases of a server for misplaced and leftover keys. It does not modify the server.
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

// add classifies the keys of one page. seen deduplicates reserved keys, which SCAN may repeat.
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
		if key, ok := fence.ParseQuarantineKey(name); ok {
			f.Quarantined.add(key, p.DB)
			continue
		}
		r, known, err := resolveEpoch(ctx, c, Reserved{DB: p.DB, Name: string(name)})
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

// exampleBytes is the maximum displayed length of an example key.
const exampleBytes = 64

// quoteKey quotes and truncates a key name for display.
func quoteKey(key []byte) string {
	if len(key) > exampleBytes {
		return strconv.QuoteToASCII(string(key[:exampleBytes])) + "..."
	}
	return strconv.QuoteToASCII(string(key))
}

// addReserved adds a reserved key to the findings, unless it has a TTL.
func (f *Findings) addReserved(r Reserved, q Question) {
	switch {
	case r.Name == fence.TicketKey:
		f.Ticket = true
	case strings.HasPrefix(r.Name, fence.BroughtPrefix):
		f.Brought = append(f.Brought, r)
	case r.Epoch == expiringEpoch, r.Name == fence.HeartbeatKey, strings.HasPrefix(r.Name, fence.RenamesKey):
	case q.Beyond(r.Epoch):
		f.Others = append(f.Others, r)
	case r.Name != fence.GroupKey && q.Over(r.Epoch): // the group key is permanent
		f.LeftOver = append(f.LeftOver, r)
	}
}

// expiringEpoch is the placeholder epoch of a key with a TTL. No Raft index reaches it.
const expiringEpoch = math.MaxUint64

// resolveEpoch fills in the epoch of a reserved key. known reports whether this version recognizes the name. A key that should have
// a TTL but lacks one keeps its real epoch, so that it can be cleaned up.
func resolveEpoch(ctx context.Context, c *resp.Client, r Reserved) (_ Reserved, known bool, err error) {
	parsed, ok := fence.ParseKey([]byte(r.Name))
	if !ok || parsed.Slot >= topology.SlotCount {
		return r, false, nil
	}
	r.Epoch = parsed.Epoch
	switch {
	case parsed.Kind == fence.KindGroup:
		value, err := c.Do(ctx, "GET", r.Name)
		if err != nil || value.IsNil() {
			r.Epoch = expiringEpoch
			return r, true, err
		}
		r.Epoch, err = strconv.ParseUint(value.Text(), 10, 64)
		return r, err == nil, nil
	case parsed.Kind.Expires():
		left, err := c.Do(ctx, "PTTL", r.Name)
		if left.Int != -1 {
			r.Epoch = expiringEpoch
		}
		return r, true, err
	}
	return r, true, nil
}

package keyspace

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/migrate/fence"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Rescue says which orphans are to go home. An orphan is a key of a slot that another group
// serves.
type Rescue struct {
	// From is the group that has the orphans. Masters has the masters of all groups, by the
	// group's ID.
	From    int
	Masters map[int]Master
	// Owner returns the group that serves a slot, 0 for none. Once the table has changed so
	// that this is wrong, no Guard gives a Permit any more.
	Owner func(slot int) int
	// Placement maps keys to slots, and is as stable as Owner.
	Placement *topology.Placement
	// Limits say which keys are too large to go.
	Limits fence.Limits
	// Progress is called now and then, with how many orphans have come home so far.
	Progress func(home int64)
}

// Rescued is what became of the orphans.
type Rescued struct {
	// Home is how many orphans are at their groups now, and deleted where they were.
	Home int64
	// The others stay where they are. Taken are those whose owner has another key of that
	// name. Big are those beyond the limits. Refused are those that the owner has refused,
	// the first of them for the reason Why.
	Taken, Big, Refused Count
	Why                 string
}

const (
	// bringKeys and bringBytes bound what is on its way at a time. So they bound how long
	// clients wait for a script: about a millisecond. The value that exceeds bringBytes is
	// the last of its batch.
	bringKeys  = 300
	bringBytes = 1 << 20
)

// These scripts run at an orphan's home. The first of KEYS is the note there, a hash with
// the names of the orphans that have arrived. ARGV begin with the deadline and this run's
// token, which is in the note too. PERSIST is for servers that are out of memory, as in
// replaceScript.
const (
	tokenField  = fence.Prefix + "token"
	quotedToken = `'\0codis:token'`

	// claimScript puts the token into the note, and returns the note's fields.
	claimScript = lateScript + `redis.call('PERSIST',KEYS[1])
redis.call('HSET',KEYS[1],` + quotedToken + `,ARGV[2])
return redis.call('HKEYS',KEYS[1])`

	claimed     = -2 // by another run
	mineOrLeave = lateScript + `if redis.call('HGET',KEYS[1],` + quotedToken + `)~=ARGV[2] then return -2 end
`
	// bringScript: KEYS keys, ARGV for each key a counted list of commands, each a counted
	// list of arguments. For each key it returns 1 if a
	// rescue has brought it, 0 if there is another key of that name, or an error's text.
	// It avoids needless UNLINKs, since a script is exempt from maxmemory after its first write.
	bringScript = mineOrLeave + `local out,a={},3
local function run(n) return redis.pcall(unpack(ARGV,a+1,a+n)) end
for i=2,#KEYS do
local s=redis.call('HEXISTS',KEYS[1],KEYS[i])
local free=s==0 and redis.call('EXISTS',KEYS[i])==0
a=a+1
for _=1,tonumber(ARGV[a-1]) do
local n=tonumber(ARGV[a])
if free and ARGV[a+1]~='UNLINK' then
local ok,r=pcall(run,n)
if not ok then r={err=tostring(r)} end
if type(r)=='table' and r.err then
s,free=r.err,false
if redis.call('EXISTS',KEYS[i])==1 then redis.call('UNLINK',KEYS[i]) end
end
end
a=a+1+n
end
if free then s=1 redis.call('HSET',KEYS[1],KEYS[i],'') end
out[i-1]=s
end
return out`

	// forgetScript: ARGV names.
	forgetScript = mineOrLeave + `for i=3,#ARGV do redis.call('HDEL',KEYS[1],ARGV[i]) end
if redis.call('HLEN',KEYS[1])==1 then redis.call('UNLINK',KEYS[1]) end
return 0`
)

// errClaimed is returned when a note does not have this run's token any more.
var errClaimed = errors.New("another repair has started, or the server was flushed")

// Bring takes the orphans of a group's master home, in all databases, with their values and
// expiries. It overwrites nothing. It deletes an orphan only when its owner's master and
// all replicas there have it. After an error or a crash it can be called again.
func Bring(ctx context.Context, r Rescue) (Rescued, error) {
	// The token has more than 64 bytes, so that Redis stores a note as a hash table.
	// Otherwise each look at the note would go through all names.
	b := bringer{Rescue: r, token: strings.Repeat(rand.Text(), 3), masters: map[int]*master{}}
	defer b.close()
	err := b.run(ctx)
	return b.done, err
}

// bringer is one run of Bring.
type bringer struct {
	Rescue
	token   string
	note    []byte // the notes' name
	from    *master
	source  *pipeline.Conn  // to the same server, for values
	masters map[int]*master // connected ones, by group
	done    Rescued
}

func (b *bringer) run(ctx context.Context) (err error) {
	if b.from, err = b.master(ctx, b.From); err != nil {
		return err
	}
	if err := b.ticket(ctx); err != nil {
		return err
	}
	for page, err := range Pages(ctx, b.from.c.Do) {
		if err == nil {
			err = b.page(ctx, page)
		}
		if err != nil {
			return err
		}
	}
	_, err = b.from.run(ctx, 0, script{text: deleteScript, keys: [][]byte{[]byte(fence.TicketKey)}})
	return err
}

// ticketScript: KEYS the ticket; ARGV deadline, and its value if there is none.
const ticketScript = lateScript + `redis.call('PERSIST',KEYS[1])
redis.call('SETNX',KEYS[1],ARGV[2])
return redis.call('GET',KEYS[1])`

// ticket gives the orphans a name, or finds the name that an interrupted run has given
// them. In that case it first settles what that run has brought home.
func (b *bringer) ticket(ctx context.Context) error {
	r, err := b.from.run(ctx, 0, script{text: ticketScript, keys: [][]byte{[]byte(fence.TicketKey)}, args: [][]byte{[]byte(b.token)}})
	if err != nil {
		return err
	}
	b.note = append([]byte(fence.BroughtPrefix), r.Str...)
	if r.Text() == b.token {
		return b.from.wait(ctx)
	}
	for _, id := range slices.Sorted(maps.Keys(b.Masters)) {
		if id == b.From {
			continue
		}
		if err := b.resume(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// resume settles the orphans that the notes at a group's master name.
func (b *bringer) resume(ctx context.Context, group int) error {
	home, err := b.master(ctx, group)
	if err != nil {
		return err
	}
	sizes, err := databases(ctx, home.c.Do)
	if err != nil {
		return err
	}
	for _, db := range slices.Sorted(maps.Keys(sizes)) {
		if err := home.at(ctx, db); err != nil {
			return err
		}
		if r, err := home.c.DoBytes(ctx, []byte("EXISTS"), b.note); err != nil {
			return err
		} else if r.Int == 0 {
			continue
		}
		names, err := b.claim(ctx, home, db)
		if err != nil {
			return err
		}
		if err := b.settle(ctx, home, db, names); err != nil {
			return err
		}
	}
	return nil
}

// page takes the orphans of a page home.
func (b *bringer) page(ctx context.Context, p Page) error {
	b.from.db = p.DB
	orphans := map[int][][]byte{}
	for _, key := range p.Keys {
		if owner := b.Owner(b.Placement.Slot(p.DB, key.Name)); owner != 0 && owner != b.From {
			orphans[owner] = append(orphans[owner], key.Name)
		}
	}
	for _, owner := range slices.Sorted(maps.Keys(orphans)) {
		home, err := b.master(ctx, owner)
		if err != nil {
			return err
		}
		for keys := range slices.Chunk(orphans[owner], bringKeys) {
			if err := b.some(ctx, home, p.DB, keys); err != nil {
				return err
			}
		}
	}
	return nil
}

// some moves one batch of orphans to their owner.
func (b *bringer) some(ctx context.Context, home *master, db int, keys [][]byte) error {
	// The note is claimed before the values are read. So a run that has read them earlier
	// can't bring them any more.
	names, err := b.claim(ctx, home, db)
	if err != nil {
		return err
	}
	brought, err := b.carry(ctx, home, db, keys)
	if err != nil {
		return err
	}
	return b.settle(ctx, home, db, append(names, brought...))
}

// bring runs bringScript, and returns the names of the keys that a rescue has brought.
func (b *bringer) bring(ctx context.Context, home *master, db int, s script) (brought [][]byte, err error) {
	keys := s.keys[1:]
	if len(keys) == 0 {
		return nil, nil
	}
	r, err := home.run(ctx, db, s)
	if errors.Is(err, errLate) { // the values took too long on the way
		for _, key := range keys {
			b.refuse(key, db, err.Error())
		}
		return nil, nil
	}
	if err == nil && len(r.Array) != len(keys) {
		err = fmt.Errorf("%s: EVAL: %w", home.c.Addr(), resp.ErrProtocol)
	}
	if err != nil {
		return nil, err
	}
	for i, result := range r.Array {
		switch {
		case result.Kind != resp.KindInteger:
			b.refuse(keys[i], db, strings.TrimPrefix(result.Text(), "-"))
		case result.Int == 0:
			b.done.Taken.add(keys[i], db)
		default:
			brought = append(brought, keys[i])
		}
	}
	return brought, nil
}

func (b *bringer) refuse(key []byte, db int, why string) {
	if b.done.Refused.add(key, db); b.done.Why == "" {
		b.done.Why = why
	}
}

// claim puts this run's token into the note at a home, and returns the names in the note.
func (b *bringer) claim(ctx context.Context, home *master, db int) (names [][]byte, err error) {
	r, err := home.run(ctx, db, script{text: claimScript, keys: [][]byte{b.note}, args: [][]byte{[]byte(b.token)}})
	for _, field := range r.Array {
		if string(field.Str) != tokenField {
			names = append(names, field.Str)
		}
	}
	return names, err
}

// settle deletes the orphans that the note at their home names, and then removes these
// names from the note.
func (b *bringer) settle(ctx context.Context, home *master, db int, names [][]byte) error {
	if len(names) > 0 {
		if err := home.wait(ctx); err != nil {
			return err
		}
		s := script{text: deleteScript}
		for _, name := range names {
			if b.Owner(b.Placement.Slot(db, name)) != b.From { // the slot may have come to From since
				s.keys = append(s.keys, name)
			}
		}
		r, err := b.from.run(ctx, db, s)
		if err != nil {
			return err
		}
		b.done.Home += r.Int
		b.Progress(b.done.Home)
		// Otherwise a replica that still has them could be promoted.
		if err := b.from.wait(ctx); err != nil {
			return err
		}
	}
	_, err := home.run(ctx, db, script{text: forgetScript, keys: [][]byte{b.note}, args: append([][]byte{[]byte(b.token)}, names...)})
	return err
}

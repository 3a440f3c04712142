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

// Rescue holds the parameters of Bring. An orphan is a key stored in a group that does not serve its slot.
type Rescue struct {
	// From is the group that stores the orphans. Masters maps every group ID to its master.
	From    int
	Masters map[int]Master
	// Owner returns the group that serves a slot, or 0. The Guards stop granting permits once a routing change makes its results
	// stale.
	Owner func(slot int) int
	// Placement maps keys to slots. It is valid for as long as Owner is.
	Placement *topology.Placement
	// Limits defines which keys are too large to move.
	Limits fence.Limits
	// Progress is called periodically with the number of keys moved so far.
	Progress func(dest int64)
}

// Rescued is the result of Bring.
type Rescued struct {
	// Home is the number of orphans that were moved to their owners and deleted from the source.
	Home int64
	// The remaining orphans stay in place. Taken counts name conflicts on the owner, Big counts keys over the limits, and Refused
	// counts keys that the owner rejected. Why is the reason for the first rejection.
	Taken, Big, Refused Count
	Why                 string
}

const (
	// batchKeys and batchBytes bound one batch, so that its script blocks clients for only about a millisecond. The last value of a
	// batch may take it over batchBytes.
	batchKeys  = 300
	batchBytes = 1 << 20
)

// These scripts run on the master that owns the orphans' slots. KEYS[1] is the journal, a hash of the names that have arrived. ARGV
// starts with the deadline and this run's token, which the journal also stores. PERSIST bypasses maxmemory, as in replaceScript.
const (
	tokenField  = fence.Prefix + "token"
	quotedToken = `'\0codis:token'`

	// claimScript stores the token in the journal and returns the journal's fields.
	claimScript = deadlineCheck + `redis.call('PERSIST',KEYS[1])
redis.call('HSET',KEYS[1],` + quotedToken + `,ARGV[2])
return redis.call('HKEYS',KEYS[1])`

	claimed    = -2 // another run has claimed the journal
	tokenCheck = deadlineCheck + `if redis.call('HGET',KEYS[1],` + quotedToken + `)~=ARGV[2] then return -2 end
`
	// storeScript writes KEYS[2:]. For each key, ARGV holds a length-prefixed list of commands, each a length-prefixed list of
	// arguments. The result for a key is 1 if a rescue has stored it, 0 if the name is taken, or an error message. The script
	// avoids needless UNLINKs, because its first write exempts it from maxmemory.
	storeScript = tokenCheck + `local out,a={},3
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

	// forgetScript removes the names in ARGV[3:] from the journal.
	forgetScript = tokenCheck + `for i=3,#ARGV do redis.call('HDEL',KEYS[1],ARGV[i]) end
if redis.call('HLEN',KEYS[1])==1 then redis.call('UNLINK',KEYS[1]) end
return 0`
)

// errClaimed is returned when a journal no longer holds this run's token.
var errClaimed = errors.New("another repair has started, or the server was flushed")

// Bring moves the orphans in all databases of a group's master to their owners, preserving values and TTLs. It overwrites nothing,
// and deletes an orphan only after the owner's master and all its replicas have the key. It is safe to call again after an error or
// a crash.
func Bring(ctx context.Context, r Rescue) (Rescued, error) {
	// A token longer than 64 bytes forces Redis to store the journal as a hash table. Otherwise every lookup would be linear.
	b := rescuer{Rescue: r, token: strings.Repeat(rand.Text(), 3), masters: map[int]*master{}}
	defer b.close()
	err := b.run(ctx)
	return b.result, err
}

// rescuer holds the state of one call to Bring.
type rescuer struct {
	Rescue
	token   string
	journal []byte // name of the journal key
	from    *master
	source  *pipeline.Conn  // second connection to the source, for reading values
	masters map[int]*master // open connections by group ID
	result  Rescued
}

func (b *rescuer) run(ctx context.Context) (err error) {
	if b.from, err = b.master(ctx, b.From); err != nil {
		return err
	}
	if err := b.ticket(ctx); err != nil {
		return err
	}
	for page, err := range Pages(ctx, b.from.c.Do) {
		if err == nil {
			err = b.rescuePage(ctx, page)
		}
		if err != nil {
			return err
		}
	}
	_, err = b.from.run(ctx, 0, script{text: deleteScript, keys: [][]byte{[]byte(fence.TicketKey)}})
	return err
}

// ticketScript sets the ticket KEYS[1] to ARGV[2] unless it exists, and returns its value.
const ticketScript = deadlineCheck + `redis.call('PERSIST',KEYS[1])
redis.call('SETNX',KEYS[1],ARGV[2])
return redis.call('GET',KEYS[1])`

// ticket assigns a rescue ID to the source. If an interrupted run left an ID, it is reused, and that run's journaled moves are
// completed first.
func (b *rescuer) ticket(ctx context.Context) error {
	r, err := b.from.run(ctx, 0, script{text: ticketScript, keys: [][]byte{[]byte(fence.TicketKey)}, args: [][]byte{[]byte(b.token)}})
	if err != nil {
		return err
	}
	b.journal = append([]byte(fence.BroughtPrefix), r.Str...)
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

// resume completes the interrupted moves that are listed in the journals on a group's master.
func (b *rescuer) resume(ctx context.Context, group int) error {
	dest, err := b.master(ctx, group)
	if err != nil {
		return err
	}
	sizes, err := databases(ctx, dest.c.Do)
	if err != nil {
		return err
	}
	for _, db := range slices.Sorted(maps.Keys(sizes)) {
		if err := dest.selectDB(ctx, db); err != nil {
			return err
		}
		if r, err := dest.c.DoBytes(ctx, []byte("EXISTS"), b.journal); err != nil {
			return err
		} else if r.Int == 0 {
			continue
		}
		names, err := b.claim(ctx, dest, db)
		if err != nil {
			return err
		}
		if err := b.settle(ctx, dest, db, names); err != nil {
			return err
		}
	}
	return nil
}

// releaseScript renames each odd key to the following one, unless that exists. The result for a pair is 1 if it was renamed, 0 if the
// name is taken, or -1 if the key is missing.
const releaseScript = deadlineCheck + `local out={}
for i=1,#KEYS,2 do
out[#out+1]=redis.call('EXISTS',KEYS[i])==0 and -1 or redis.call('RENAMENX',KEYS[i],KEYS[i+1])
end
return out`

// release gives a page's quarantined keys their original names, and returns those that are then ordinary orphans. A key stays in
// quarantine if its owner has that name.
func (b *rescuer) release(ctx context.Context, p Page) (orphans []Key, err error) {
	s := script{text: releaseScript}
	for _, name := range p.Reserved {
		key, quarantined := fence.ParseQuarantineKey(name)
		if !quarantined {
			continue
		}
		if taken, err := b.existsElsewhere(ctx, p.DB, key); err != nil {
			return nil, err
		} else if taken {
			b.result.Taken.add(key, p.DB)
		} else {
			s.keys = append(s.keys, name, key)
		}
	}
	if len(s.keys) == 0 {
		return nil, nil
	}
	r, err := b.from.run(ctx, p.DB, s)
	for i, result := range r.Array {
		switch key := s.keys[2*i+1]; {
		case result.Int == 0:
			b.result.Taken.add(key, p.DB)
		case result.Int < 0:
		case b.Owner(b.Placement.Slot(p.DB, key)) == b.From:
			b.result.Home++
		default:
			orphans = append(orphans, Key{Name: key})
		}
	}
	return orphans, err
}

// existsElsewhere reports whether another group than the source serves a key and has it.
func (b *rescuer) existsElsewhere(ctx context.Context, db int, key []byte) (bool, error) {
	owner := b.Owner(b.Placement.Slot(db, key))
	if owner == 0 || owner == b.From {
		return false, nil
	}
	m, err := b.master(ctx, owner)
	if err == nil {
		err = m.selectDB(ctx, db)
	}
	if err != nil {
		return false, err
	}
	r, err := m.c.DoBytes(ctx, []byte("EXISTS"), key)
	return r.Int > 0, err
}

// rescuePage moves one SCAN page of orphaned and quarantined keys to the groups that own their slots.
func (b *rescuer) rescuePage(ctx context.Context, p Page) error {
	b.from.db = p.DB
	released, err := b.release(ctx, p)
	if err != nil {
		return err
	}
	orphans := map[int][][]byte{}
	for _, key := range append(p.Keys, released...) {
		if owner := b.Owner(b.Placement.Slot(p.DB, key.Name)); owner != 0 && owner != b.From {
			orphans[owner] = append(orphans[owner], key.Name)
		}
	}
	for _, owner := range slices.Sorted(maps.Keys(orphans)) {
		dest, err := b.master(ctx, owner)
		if err != nil {
			return err
		}
		for keys := range slices.Chunk(orphans[owner], batchKeys) {
			if err := b.rescueBatch(ctx, dest, p.DB, keys); err != nil {
				return err
			}
		}
	}
	return nil
}

// rescueBatch moves one batch of orphans to their owner.
func (b *rescuer) rescueBatch(ctx context.Context, dest *master, db int, keys [][]byte) error {
	// Claim the journal before reading the values, so that an earlier run can no longer store its stale ones.
	names, err := b.claim(ctx, dest, db)
	if err != nil {
		return err
	}
	stored, err := b.transfer(ctx, dest, db, keys)
	if err != nil {
		return err
	}
	return b.settle(ctx, dest, db, append(names, stored...))
}

// store runs storeScript and returns the names of the keys that this or an earlier run has stored.
func (b *rescuer) store(ctx context.Context, dest *master, db int, s script) (stored [][]byte, err error) {
	keys := s.keys[1:]
	if len(keys) == 0 {
		return nil, nil
	}
	r, err := dest.run(ctx, db, s)
	if errors.Is(err, errLate) { // the transfer outlasted the permit
		for _, key := range keys {
			b.refuse(key, db, err.Error())
		}
		return nil, nil
	}
	if err == nil && len(r.Array) != len(keys) {
		err = fmt.Errorf("%s: EVAL: %w", dest.c.Addr(), resp.ErrProtocol)
	}
	if err != nil {
		return nil, err
	}
	for i, result := range r.Array {
		switch {
		case result.Kind != resp.KindInteger:
			b.refuse(keys[i], db, strings.TrimPrefix(result.Text(), "-"))
		case result.Int == 0:
			b.result.Taken.add(keys[i], db)
		default:
			stored = append(stored, keys[i])
		}
	}
	return stored, nil
}

func (b *rescuer) refuse(key []byte, db int, why string) {
	if b.result.Refused.add(key, db); b.result.Why == "" {
		b.result.Why = why
	}
}

// claim stores this run's token in the owner's journal and returns the key names in the journal.
func (b *rescuer) claim(ctx context.Context, dest *master, db int) (names [][]byte, err error) {
	r, err := dest.run(ctx, db, script{text: claimScript, keys: [][]byte{b.journal}, args: [][]byte{[]byte(b.token)}})
	for _, field := range r.Array {
		if string(field.Str) != tokenField {
			names = append(names, field.Str)
		}
	}
	return names, err
}

// settle deletes journaled orphans from the source, and then removes their names from the journal.
func (b *rescuer) settle(ctx context.Context, dest *master, db int, names [][]byte) error {
	if len(names) > 0 {
		if err := dest.wait(ctx); err != nil {
			return err
		}
		s := script{text: deleteScript}
		for _, name := range names {
			if b.Owner(b.Placement.Slot(db, name)) != b.From { // the slot may have migrated to the source group in the meantime
				s.keys = append(s.keys, name)
			}
		}
		r, err := b.from.run(ctx, db, s)
		if err != nil {
			return err
		}
		b.result.Home += r.Int
		b.Progress(b.result.Home)
		// Wait for the deletions, or a replica that still has the orphans could be promoted.
		if err := b.from.wait(ctx); err != nil {
			return err
		}
	}
	_, err := dest.run(ctx, db, script{text: forgetScript, keys: [][]byte{b.journal}, args: append([][]byte{[]byte(b.token)}, names...)})
	return err
}

package failover

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/migrate/redis"
	"codis/router/resp"
)

// compareLimit is the timeout for comparing two servers' contents. After a timeout, the operator must choose a copy.
const compareLimit = 20 * time.Second

// digestKeys is a script that hashes the values and expiry times of KEYS. DUMP alone would not do: it depends on the
// version, and on the order of a hash table, which differs between processes.
const digestKeys = `local reads={string={'GET'},list={'LRANGE',0,-1},zset={'ZRANGE',0,-1,'WITHSCORES'},set={'SMEMBERS'},hash={'HGETALL'}}
local digest=''
for _,key in ipairs(KEYS) do
  local kind=redis.call('TYPE',key).ok
  local read=reads[kind] or {'DUMP'}
  local value=redis.call(read[1],key,unpack(read,2))
  if kind=='hash' then
    local fields={}
    for i=1,#value,2 do fields[#fields+1]=cmsgpack.pack(value[i],value[i+1]) end
    value=fields
  end
  if kind=='hash' or kind=='set' then table.sort(value) end
  digest=redis.sha1hex(cmsgpack.pack(digest,kind,value,redis.call('PTTL',key)>0 and redis.pcall('PEXPIRETIME',key)))
end
return digest`

var errDifferent = errors.New("the contents differ")

// comparison caches the result of comparing two processes. It remains valid, because no client writes to a group that is waiting
// for recovery.
type comparison struct {
	master, replica string
	identical       bool
}

// findIdentical marks the copies whose age relative to the master is unknown but whose contents equal the master's. It reports
// whether there are any.
//
// This is the last resort, because it cannot show which of two different copies is newer. An operator must then choose, except that a
// managed master stays: it is the newest copy unless its machine lost power, and the replica's data is kept.
func (r *reconciler) findIdentical(ctx context.Context, e evidence) (found bool) {
	master := e.master()
	for i, c := range e.copies {
		if order, _ := compareCopies(master, c); order != position.Unknown || !c.readable() || !master.readable() || c.at.Persistent != master.at.Persistent {
			continue
		}
		known := r.server(c.addr).compared
		if known.master != master.runID || known.replica != c.runID {
			a, b := redis.TargetFor(e.s, e.g.ID, master.addr), redis.TargetFor(e.s, e.g.ID, c.addr)
			err := compareContents(ctx, [2]redis.Target{a, b})
			r.c.log.Info("compared the contents of two copies", "group", e.g.ID, "server", c.addr, "identical", err == nil, "error", err)
			known = comparison{master: master.runID, replica: c.runID, identical: err == nil}
			r.updateServer(c.addr, func(s *serverState) { s.compared = known })
		}
		if known.identical {
			e.copies[i].identicalTo, found = master.addr, true
		}
	}
	return found
}

// compareContents returns nil if two servers have the same client keys with the same values.
func compareContents(ctx context.Context, servers [2]redis.Target) error {
	ctx, cancel := context.WithTimeout(ctx, compareLimit)
	defer cancel()
	var pair [2]*resp.Client
	for i, t := range servers {
		c, err := redis.Dial(ctx, t)
		if err != nil {
			return err
		}
		defer c.Close()
		pair[i] = c
	}
	for range pair {
		f, err := redis.Ask(ctx, pair[0])
		if err != nil {
			return err
		}
		for db := range f.Keys {
			if err := compareDatabase(ctx, pair, db); err != nil {
				return err
			}
		}
		slices.Reverse(pair[:])
	}
	return nil
}

// compareDatabase compares the keys that the first server has in a database.
func compareDatabase(ctx context.Context, pair [2]*resp.Client, db int) error {
	if err := sameReply(ctx, pair, []string{"SELECT", strconv.Itoa(db)}); err != nil {
		return err
	}
	for names, err := range redis.Scan(ctx, pair[0].Do, 200) {
		if err != nil {
			return err
		}
		var keys []string
		for _, name := range slices.DeleteFunc(names, fence.IsReserved) {
			keys = append(keys, string(name))
		}
		digest := append([]string{"EVAL", digestKeys, strconv.Itoa(len(keys))}, keys...)
		if err = sameReply(ctx, pair, digest); errors.Is(err, errDifferent) {
			err = sameReply(ctx, pair, digest) // a key may have expired between the two servers' replies
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func sameReply(ctx context.Context, pair [2]*resp.Client, args []string) error {
	a, errA := pair[0].Do(ctx, args...)
	b, errB := pair[1].Do(ctx, args...)
	if err := errors.Join(errA, errB); err != nil || a.Text() == b.Text() {
		return err
	}
	return errDifferent
}

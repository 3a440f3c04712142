package keyspace

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// DropReserved deletes reserved keys of batches that are over, and returns for how many it
// has sent a deletion. It is safe at any time: the names contain the epoch, and an epoch
// that is over is never used by another batch.
func DropReserved(ctx context.Context, t redis.Target, list []Reserved) (int64, error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	db, dropped := -1, int64(0)
	for _, r := range list {
		if r.DB != db {
			if _, err := c.Do(ctx, "SELECT", strconv.Itoa(r.DB)); err != nil {
				return dropped, fmt.Errorf("database %d: %w", r.DB, err)
			}
			db = r.DB
		}
		if _, err := c.Do(ctx, "UNLINK", r.Name); err != nil {
			return dropped, err
		}
		dropped++
	}
	return dropped, nil
}

// Guard permits changes of keys in slots that the server's group does not serve. Without it
// a move that begins meanwhile could bring such a slot to the group, and a request that was
// sent before could delete what clients have just written.
//
// Enter and Leave are called in turn, by one goroutine.
type Guard interface {
	// Enter returns a Permit, which holds until Leave. Until then the node acknowledges no
	// newer table, so a job that begins copies nothing. It could only after the node was taken
	// for silent, and that takes longer than Permit.Left.
	Enter() (Permit, error)
	Leave()
}

// Permit permits one request.
type Permit struct {
	// Left is how much longer the server may run the request.
	Left time.Duration
	// Foreign says whether another group serves a slot. Beyond says whether the cluster has
	// not reached an epoch. Both are as of Enter.
	Foreign func(slot int) bool
	Beyond  func(epoch uint64) bool
	// Placement maps keys to slots, as of Enter.
	Placement *topology.Placement
	// Epoch is that of the last change of the server's group, without a promotion that is under
	// way.
	Epoch uint64
	// Replicas is how many the group has.
	Replicas int
}

// errLate is returned when a request has come to the server after the permit had ended.
var errLate = errors.New("the repair request missed its deadline and changed nothing; try again")

// late is what lateScript gives.
const late = -1

// lateScript begins every script that runs under a Permit. Its first ARGV is the deadline,
// in Unix ms by the server's clock. After the deadline the script returns late and does
// nothing.
const lateScript = `local n=redis.call('TIME')
if n[1]*1000+math.floor(n[2]/1000)>=tonumber(ARGV[1]) then return -1 end
`

// deleteScript: KEYS keys. It returns how many it has deleted.
const deleteScript = lateScript + `local c=0
for i=1,#KEYS do c=c+redis.call('UNLINK',KEYS[i]) end
return c`

// replaceScript: KEYS the key; ARGV deadline, the value that the key must have, the new
// one. PERSIST is for servers that are out of memory: it is never refused, and after a
// write the script is refused nothing.
const replaceScript = lateScript + `redis.call('PERSIST',KEYS[1])
if redis.call('GET',KEYS[1])~=ARGV[2] then return 0 end
redis.call('SET',KEYS[1],ARGV[3])
return 1`

// script is a request that is sent under a Permit. The deadline is put before args.
type script struct {
	text       string
	keys, args [][]byte
}

// DeleteForeign deletes, in all databases, the keys of slots that another group
// serves, and returns how many that were.
func DeleteForeign(ctx context.Context, t redis.Target, g Guard) (deleted int64, err error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for page, err := range Pages(ctx, c.Do) {
		if err != nil {
			return deleted, err
		}
		n, err := deletePage(ctx, c, page, g)
		if deleted += n; err != nil {
			return deleted, err
		}
	}
	return deleted, nil
}

func deletePage(ctx context.Context, c *resp.Client, p Page, g Guard) (int64, error) {
	return count(ctx, c, g, func(permit Permit) script {
		s := script{text: deleteScript}
		for _, key := range p.Keys {
			if permit.Foreign(permit.Placement.Slot(p.DB, key.Name)) {
				s.keys = append(s.keys, key.Name)
			}
		}
		return s
	})
}

// DropOthers deletes reserved keys of another cluster, and returns how many these were. A
// group's key is not deleted, but gets an epoch of this cluster. A key is left alone if
// this cluster has reached its epoch meanwhile.
//
// No reserved key of this cluster is taken for such a key. Before a leader sets a fence, a
// moved set or a group's key, it passes a barrier that follows the entry of the job or
// promotion. So this node has acknowledged a table with that job or promotion. While there is a job,
// the Guard gives no Permit. The epoch of a promotion is in the table, so it is not beyond it.
// While the permit lasts no new job or promotion gets past its barrier, and after it the script
// is late.
//
// There is one exception: the orders by which a leader puts roles back pass no barrier. So
// the group's key may get a lower epoch than such an order has, but no lower one than that
// of the last promotion. That is enough, since a leader confirms that it still leads before it
// gives such an order (Confirm in package failover).
func DropOthers(ctx context.Context, t redis.Target, list []Reserved, g Guard) (dropped int64, err error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for _, r := range list {
		if _, err := c.Do(ctx, "SELECT", strconv.Itoa(r.DB)); err != nil {
			return dropped, fmt.Errorf("database %d: %w", r.DB, err)
		}
		n, err := count(ctx, c, g, func(permit Permit) script { return r.drop(permit) })
		if err != nil {
			return dropped, err
		}
		dropped += n
	}
	return dropped, nil
}

// drop returns the script that removes a key of another cluster. It has no keys if the key
// may be this cluster's own.
func (r Reserved) drop(permit Permit) script {
	switch name := []byte(r.Name); {
	case !permit.Beyond(r.Epoch):
		return script{}
	case r.Name == fence.GroupKey:
		return script{text: replaceScript, keys: [][]byte{name},
			args: [][]byte{strconv.AppendUint(nil, r.Epoch, 10), strconv.AppendUint(nil, permit.Epoch, 10)}}
	default:
		return script{text: deleteScript, keys: [][]byte{name}}
	}
}

// count is permitted for a script that returns a number.
func count(ctx context.Context, c *resp.Client, g Guard, build func(Permit) script) (int64, error) {
	r, err := permitted(ctx, c, g, build)
	return r.Int, err
}

// permitted runs a script under a permit, and returns its reply. A script without keys is
// not sent, and the reply is empty.
func permitted(ctx context.Context, c *resp.Client, g Guard, build func(Permit) script) (resp.Reply, error) {
	// The clock is read before the permit is: whatever time passes between them
	// makes the deadline earlier.
	now, err := clock(ctx, c)
	if err != nil {
		return resp.Reply{}, err
	}
	permit, err := g.Enter()
	if err != nil {
		return resp.Reply{}, err
	}
	defer g.Leave()
	s := build(permit)
	if len(s.keys) == 0 {
		return resp.Reply{}, nil
	}
	args := [][]byte{[]byte("EVAL"), []byte(s.text), strconv.AppendInt(nil, int64(len(s.keys)), 10)}
	args = append(args, s.keys...)
	args = append(args, strconv.AppendInt(nil, now.Add(permit.Left).UnixMilli(), 10))
	args = append(args, s.args...)
	entered := time.Now()
	r, err := c.DoBytes(ctx, args...)
	switch {
	case err != nil && !refused(err):
		// The request may still be on its way. So the permit is kept until the deadline has
		// passed at the server.
		time.Sleep(time.Until(entered.Add(permit.Left)))
		return resp.Reply{}, err
	case err != nil:
		return resp.Reply{}, err
	case r.Int == late:
		return resp.Reply{}, fmt.Errorf("%s: %w", c.Addr(), errLate)
	}
	return r, nil
}

func clock(ctx context.Context, c *resp.Client) (time.Time, error) {
	r, err := c.Do(ctx, "TIME")
	if err != nil {
		return time.Time{}, err
	}
	if len(r.Array) != 2 {
		return time.Time{}, fmt.Errorf("%s: TIME: %w", c.Addr(), resp.ErrProtocol)
	}
	seconds, err := strconv.ParseInt(r.Array[0].Text(), 10, 64)
	micros, err2 := strconv.ParseInt(r.Array[1].Text(), 10, 64)
	if err := errors.Join(err, err2); err != nil {
		return time.Time{}, fmt.Errorf("%s: TIME: %w", c.Addr(), err)
	}
	return time.UnixMilli(seconds*1000 + micros/1000), nil
}

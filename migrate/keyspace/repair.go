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

// DropReserved deletes reserved keys of finished batches and returns the number of deletions sent. It is safe at any time, because
// each name contains an epoch and epochs are never reused.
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

// Guard grants permission to modify keys in slots that the server's group does not serve. Without it, a concurrent migration could
// bring such a slot to the group, and a delayed request could then delete new client writes.
//
// A single goroutine calls Enter and Leave alternately.
type Guard interface {
	// Enter returns a Permit that is valid until Leave. In between, the node acknowledges no newer routing table. A new job
	// therefore cannot start copying until the node's lease expires, which takes longer than Permit.Left.
	Enter() (Permit, error)
	Leave()
}

// Permit authorizes one request.
type Permit struct {
	// Left is the time remaining for the server to execute the request.
	Left time.Duration
	// Foreign reports whether another group serves a slot. Beyond reports whether an epoch is higher than the cluster's. Both
	// reflect the state at Enter.
	Foreign func(slot int) bool
	Beyond  func(epoch uint64) bool
	// Placement maps keys to slots, as of Enter.
	Placement *topology.Placement
	// Epoch is the epoch of the last change to the server's group, excluding a promotion in progress.
	Epoch uint64
	// Replicas is the number of replicas in the group.
	Replicas int
}

// errLate is returned when a request reached the server after its permit had expired.
var errLate = errors.New("the repair request missed its deadline and changed nothing; try again")

// lateReply is the reply of a script that missed its deadline.
const lateReply = -1

// deadlineCheck starts every script that runs under a Permit. ARGV[1] is the deadline in Unix milliseconds on the server's clock.
// After the deadline, the script does nothing and returns lateReply.
const deadlineCheck = `local n=redis.call('TIME')
if n[1]*1000+math.floor(n[2]/1000)>=tonumber(ARGV[1]) then return -1 end
`

// deleteScript deletes KEYS and returns the number deleted.
const deleteScript = deadlineCheck + `local c=0
for i=1,#KEYS do c=c+redis.call('UNLINK',KEYS[i]) end
return c`

// replaceScript sets KEYS[1] to ARGV[3] if its value is ARGV[2]. PERSIST makes it work on a server that is out of memory: that
// command is never rejected, and a script is exempt from maxmemory after its first write.
const replaceScript = deadlineCheck + `redis.call('PERSIST',KEYS[1])
if redis.call('GET',KEYS[1])~=ARGV[2] then return 0 end
redis.call('SET',KEYS[1],ARGV[3])
return 1`

// script is a request that is sent under a Permit. The deadline is prepended to args.
type script struct {
	text       string
	keys, args [][]byte
}

// DeleteForeign deletes quarantined keys and the keys of slots that other groups serve from all databases, and returns the number
// deleted.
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
	return runCounting(ctx, c, g, func(permit Permit) script {
		s := script{text: deleteScript}
		for _, key := range p.Keys {
			if permit.Foreign(permit.Placement.Slot(p.DB, key.Name)) {
				s.keys = append(s.keys, key.Name)
			}
		}
		for _, name := range p.Reserved {
			if _, quarantined := fence.ParseQuarantineKey(name); quarantined {
				s.keys = append(s.keys, name)
			}
		}
		return s
	})
}

// DropOthers deletes reserved keys left by another cluster and returns their number. fence.GroupKey is reset to an epoch of this
// cluster instead of being deleted. A key is kept if this cluster has reached its epoch in the meantime.
//
// This cluster's own reserved keys are never mistaken for foreign ones. Before a leader writes a marker, a moved set or a group
// key, it commits the job or promotion and completes a barrier, so this node has acknowledged a table that includes it. The Guard
// grants no Permit during a job, and the epoch of a promotion in the table is not beyond the table. While a permit is held, no new
// job or promotion can pass its barrier, and afterwards the script misses its deadline.
//
// The one exception is the commands with which a leader restores roles, which pass no barrier. The group key may therefore be set
// below the epoch of such a command, but never below that of the last promotion. This is sufficient, because a leader confirms its
// leadership before sending one (see Confirm in package failover).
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
		n, err := runCounting(ctx, c, g, func(permit Permit) script { return r.drop(permit) })
		if err != nil {
			return dropped, err
		}
		dropped += n
	}
	return dropped, nil
}

// drop returns the script that removes another cluster's key. The script has no keys if the key may belong to this cluster.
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

// runCounting is like runPermitted for a script that returns an integer.
func runCounting(ctx context.Context, c *resp.Client, g Guard, build func(Permit) script) (int64, error) {
	r, err := runPermitted(ctx, c, g, build)
	return r.Int, err
}

// runPermitted runs a script under a permit and returns its reply. A script without keys is not sent and yields an empty reply.
func runPermitted(ctx context.Context, c *resp.Client, g Guard, build func(Permit) script) (resp.Reply, error) {
	// Read the clock before acquiring the permit, so that any delay between the two only makes the deadline earlier.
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
		// The request may still be in flight, so hold the permit until the deadline has passed on the server.
		time.Sleep(time.Until(entered.Add(permit.Left)))
		return resp.Reply{}, err
	case err != nil:
		return resp.Reply{}, err
	case r.Int == lateReply:
		return resp.Reply{}, fmt.Errorf("%s: %w", c.Addr(), errLate)
	}
	return r, nil
}

func clock(ctx context.Context, c *resp.Client) (time.Time, error) {
	r, err := c.Do(ctx, "TIME")
	if err != nil {
		return time.Time{}, err
	}
	now := redis.UnixMilli(r)
	if now == 0 {
		return time.Time{}, fmt.Errorf("%s: TIME: %w", c.Addr(), resp.ErrProtocol)
	}
	return time.UnixMilli(now), nil
}

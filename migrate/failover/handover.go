package failover

import (
	"context"
	"fmt"
	"time"

	"codis/migrate/redis"
	"codis/router/resp"
)

// Succession describes a handover from a running master outside the cluster (Old) to its replica (Heir). Handovers import the data
// of servers that are too old for the cluster or must stay unchanged.
type Succession struct{ Old, Heir redis.Target }

// Standing is the progress of a handover.
type Standing struct {
	// Behind is the candidate's replication lag in bytes. It is valid only while the link is up.
	Behind int64
	// Heir is the replication state of the promotion candidate.
	Heir redis.Replication
	// Sentinels is the number of Sentinels that monitor the old master. They would demote the candidate again and discard its new
	// writes.
	Sentinels int
	// Users lists the clients that may still write to the old master; see redis.Users.
	Users []string
}

// Waits returns what blocks the handover, or "" if it can proceed.
func (s Standing) Waits() string {
	switch {
	case s.Heir.Syncing:
		return fmt.Sprintf("it is still synchronizing (%d of %d bytes)", s.Heir.SyncRead, s.Heir.SyncTotal)
	case !s.Heir.LinkUp:
		return "its replication link is down"
	case s.Sentinels > 0:
		return fmt.Sprintf("%d Sentinels monitor the old master and would undo the promotion: stop them, or run codis-admin --dashboard=HOST:18080 --sentinel-del --addr=HOST:26379", s.Sentinels)
	case len(s.Users) > 0:
		return fmt.Sprintf("%d clients still use the old master, such as %s", len(s.Users), s.Users[0])
	case s.Behind > 0:
		return fmt.Sprintf("it is %d bytes behind", s.Behind)
	}
	return ""
}

// Stand inspects both servers without changing them.
func Stand(ctx context.Context, s Succession) (Standing, error) {
	old, candidate, err := s.dial(ctx)
	if err != nil {
		return Standing{}, err
	}
	defer old.Close()
	defer candidate.Close()
	return inspectHandover(ctx, old, candidate)
}

func (s Succession) dial(ctx context.Context) (old, candidate *resp.Client, err error) {
	if old, err = redis.Dial(ctx, s.Old); err != nil {
		return nil, nil, err
	}
	if candidate, err = redis.Dial(ctx, s.Heir); err != nil {
		old.Close()
		return nil, nil, err
	}
	return old, candidate, nil
}

// inspectHandover queries both servers, the old master first. If that master has no clients and the candidate has reached its
// offset, no write is missing.
func inspectHandover(ctx context.Context, old, candidate *resp.Client) (s Standing, err error) {
	clients, err := old.Do(ctx, "CLIENT", "LIST")
	if err != nil {
		return s, redis.Explain(old.Addr(), err)
	}
	s.Users = redis.Users(clients.Text())
	if r, err := old.Do(ctx, redis.AskSentinels...); err == nil {
		s.Sentinels = redis.ReadSentinels(r)
	}
	from, keys, err := queryOffsetAndKeys(ctx, old)
	if err != nil {
		return s, err
	}
	if from.Role != redis.RoleMaster {
		return s, &redis.Error{Addr: old.Addr(), Kind: redis.ErrNotMaster, Text: "it is itself a replica of " + from.MasterAddr}
	}
	var copied int64
	if s.Heir, copied, err = queryOffsetAndKeys(ctx, candidate); err != nil {
		return s, err
	}
	s.Behind = max(0, from.Offset-s.Heir.Offset)
	if s.Heir.LinkUp && s.Heir.Offset == from.Offset && copied != keys {
		return s, &redis.Error{Addr: candidate.Addr(), Kind: redis.ErrIncomplete, Text: fmt.Sprintf("it has %d keys at the offset where %s has %d, so it does not support some replicated commands, such as Codis 3 slot migration commands", copied, old.Addr(), keys),
			Hint: "stop migrating slots and force a full resynchronization: run REPLICAOF NO ONE on it, then the previous REPLICAOF command"}
	}
	return s, nil
}

// queryOffsetAndKeys returns a server's replication state and its key count at that offset.
func queryOffsetAndKeys(ctx context.Context, c *resp.Client) (redis.Replication, int64, error) {
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return redis.Replication{}, 0, redis.Explain(c.Addr(), err)
	}
	info := resp.ParseInfo(reply.Text())
	keys := int64(0)
	for _, n := range redis.ParseKeyspace(info) {
		keys += n
	}
	return redis.ParseReplication(info), keys, nil
}

// catchUpTimeout is how long the candidate may take to replicate the last writes.
const catchUpTimeout = 2 * time.Second

// Succeed promotes the replacement once it has all of the old master's writes. The caller fences the old master first.
func Succeed(ctx context.Context, s Succession) error {
	old, candidate, err := s.dial(ctx)
	if err != nil {
		return err
	}
	defer old.Close()
	defer candidate.Close()
	return takeOver(ctx, old, candidate)
}

func takeOver(ctx context.Context, old, candidate *resp.Client) error {
	wait, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	poll := time.NewTicker(2 * time.Millisecond)
	defer poll.Stop()
	for {
		now, err := inspectHandover(wait, old, candidate)
		if err != nil {
			return err
		}
		if now.Waits() == "" {
			break
		}
		select {
		case <-poll.C:
		case <-wait.Done():
			return &redis.Error{Addr: candidate.Addr(), Kind: redis.ErrNoLink, Text: "it cannot take over from " + old.Addr() + " yet: " + now.Waits()}
		}
	}
	if _, err := candidate.Do(ctx, "REPLICAOF", "NO", "ONE"); err != nil {
		return redis.Explain(candidate.Addr(), err)
	}
	_, _ = candidate.Do(ctx, "CONFIG", "REWRITE") // persists the role if the server has a config file
	return nil
}

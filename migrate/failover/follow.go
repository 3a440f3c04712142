package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	// followPoll is the interval at which a replica's progress is polled.
	followPoll = 100 * time.Millisecond
	// followSteady is the number of consecutive polls after which a synchronization counts as started even if no bytes have
	// arrived. One poll is not enough: a master may save for minutes before it sends, but a rejected replica briefly reports the
	// same state on every retry.
	followSteady = 10
)

// FollowRequest names a replica and the master from which it should replicate.
type FollowRequest struct {
	Replica, Master redis.Target
	// Progress, if set, is called on the caller's goroutine after each poll. It must not block for long.
	Progress func(FollowProgress)
}

// FollowProgress is the synchronization progress of a replica.
type FollowProgress struct {
	// Elapsed is the time since REPLICAOF.
	Elapsed time.Duration
	// Looks is the number of consecutive polls that found a synchronization in progress.
	Looks int
	redis.Replication
}

// copying reports whether a full synchronization is certainly in progress.
func (p FollowProgress) copying() bool {
	return p.Syncing && (p.SyncTotal > 0 || p.SyncRead > 0 || p.Looks >= followSteady)
}

// Done reports whether the link is up and the synchronization is complete.
func (p FollowProgress) Done() bool { return p.LinkUp && !p.Syncing }

// BeginFollow makes one server a replica of another, which replaces its data; see CheckAttach. It returns once the synchronization
// is complete or in progress, because a large one can take very long. If ctx is done first, the error names the likely cause. After
// an error, REPLICAOF may remain in effect, and the replica keeps retrying.
func BeginFollow(ctx context.Context, r FollowRequest) (FollowProgress, error) {
	none := FollowProgress{}
	host, port, err := net.SplitHostPort(r.Master.Addr)
	if err != nil {
		return none, &redis.Error{Addr: r.Master.Addr, Kind: redis.ErrUnreachable, Text: "not a host:port address", Cause: err}
	}
	// Check the master first, so that the replica does not discard its data in vain.
	master, err := redis.Inspect(ctx, r.Master)
	if err != nil {
		return none, err
	}
	if master.Role != redis.RoleMaster {
		return none, &redis.Error{Addr: r.Master.Addr, Kind: redis.ErrNotMaster, Text: "it is a replica of " + master.MasterAddr}
	}
	c, err := redis.Dial(ctx, r.Replica)
	if err != nil {
		return none, err
	}
	defer c.Close()
	f, err := redis.Ask(ctx, c)
	if err != nil {
		return none, err
	}
	if f.RunID != "" && f.RunID == master.RunID {
		return none, &redis.Error{Addr: r.Replica.Addr, Kind: redis.ErrSameServer, Text: "it is the same server as the master " + r.Master.Addr}
	}

	denied := cmp.Or(setMasterAuth(ctx, c, r.Master.Auth), setMasterTLS(ctx, c, r.Master))
	if _, err := c.Do(ctx, "REPLICAOF", host, port); err != nil {
		return none, redis.Explain(r.Replica.Addr, err)
	}
	progress, err := waitLink(ctx, r, linkWait{denied: denied, begun: true})
	if err != nil {
		return progress, err
	}
	// Persist the role, as Sentinel does. This fails harmlessly on a server without a config file.
	_, _ = c.Do(ctx, "CONFIG", "REWRITE")
	return progress, nil
}

// AwaitCopy waits until a replica's link is up and its synchronization is complete. If ctx is done first, it returns the progress
// so far and an error.
func AwaitCopy(ctx context.Context, r FollowRequest) (FollowProgress, error) {
	return waitLink(ctx, r, linkWait{})
}

// setMasterAuth sets or clears a replica's credentials for its master. A failure is not fatal, because a server that forbids CONFIG
// may already have them in its config file. Callers report the error only if the link stays down.
func setMasterAuth(ctx context.Context, c *resp.Client, login topology.Credentials) error {
	// masteruser requires Redis 6. Failing to clear it on older servers is harmless.
	if err := configSet(ctx, c, "masteruser", login.User); err != nil && login.User != "" {
		return fmt.Errorf("its masteruser could not be set (%w)", err)
	}
	if err := configSet(ctx, c, "masterauth", login.Password); err != nil && login.Password != "" {
		return fmt.Errorf("its masterauth could not be set (%w)", err)
	}
	return nil
}

// setMasterTLS sets tls-replication to match the master, unless the cluster does not use backend TLS. As with setMasterAuth, a
// failure is not fatal.
func setMasterTLS(ctx context.Context, c *resp.Client, master redis.Target) error {
	if !master.TLS.On {
		return nil
	}
	value := "yes"
	if master.TLS.Optional {
		probeConn, err := redis.Dial(ctx, master)
		if err != nil {
			return err
		}
		if !probeConn.Secured() {
			value = "no"
		}
		probeConn.Close()
	}
	if err := configSet(ctx, c, "tls-replication", value); err != nil && value == "yes" {
		return fmt.Errorf("its tls-replication could not be set (%w)", err)
	}
	return nil
}

// configSet runs CONFIG SET and removes the value from any error. A server whose CONFIG command was renamed echoes the arguments,
// which may include a password.
func configSet(ctx context.Context, c *resp.Client, name, value string) error {
	_, err := c.Do(ctx, "CONFIG", "SET", name, value)
	if err == nil {
		return nil
	}
	text, _, _ := strings.Cut(err.Error(), ", with args beginning with")
	if value != "" {
		text = strings.ReplaceAll(text, value, "***")
	}
	return errors.New(text)
}

// linkWait holds the options of waitLink.
type linkWait struct {
	// denied is the error from configuring the replica's credentials or TLS, if any.
	denied error
	// begun makes waitLink return as soon as a synchronization is in progress.
	begun bool
}

// waitLink polls a replica until its link is up. A replica can be unresponsive while it flushes or loads data, so a failed poll is
// retried on a new connection until ctx is done.
func waitLink(ctx context.Context, r FollowRequest, w linkWait) (FollowProgress, error) {
	var c *resp.Client
	defer func() {
		if c != nil {
			c.Close()
		}
	}()
	start := time.Now()
	tick := time.NewTicker(followPoll)
	defer tick.Stop()
	var last FollowProgress
	for {
		var err error
		if c == nil {
			c, err = redis.Dial(ctx, r.Replica)
		}
		if err == nil {
			var now redis.Replication
			if now, err = redis.AskReplication(ctx, c); err == nil {
				last = FollowProgress{Elapsed: time.Since(start), Looks: last.Looks + 1, Replication: now}
				if !now.Syncing {
					last.Looks = 0
				}
				if done, err := r.report(last); done || err != nil || w.begun && last.copying() {
					return last, err
				}
			} else if se := (*resp.ServerError)(nil); !errors.As(err, &se) {
				c.Close()
				c = nil
			}
		}
		last.Elapsed = time.Since(start)
		select {
		case <-ctx.Done():
			return last, noLink(ctx, r, last, w.denied)
		case <-tick.C:
		}
	}
}

// report calls the Progress callback and reports whether the replica is in sync.
func (r FollowRequest) report(now FollowProgress) (done bool, err error) {
	if r.Progress != nil {
		r.Progress(now)
	}
	if now.Role == redis.RoleMaster {
		return false, &redis.Error{Addr: r.Replica.Addr, Kind: redis.ErrNoLink, Text: "an external client has made it a master", Hint: "find that client, then retry"}
	}
	return now.Done(), nil
}

// noLink returns an error with the most likely reason why the link is down.
func noLink(ctx context.Context, r FollowRequest, last FollowProgress, denied error) *redis.Error {
	e := &redis.Error{Addr: r.Replica.Addr, Kind: redis.ErrNoLink, Cause: context.Cause(ctx)}
	after := last.Elapsed.Round(100 * time.Millisecond)
	switch {
	case last.copying():
		e.Text = fmt.Sprintf("after %v it is still synchronizing with %s", after, r.Master.Addr)
		if last.SyncTotal > 0 {
			e.Text += fmt.Sprintf(" (%d of %d bytes)", last.SyncRead, last.SyncTotal)
		}
		e.Hint = "synchronization continues in the background"
	case denied != nil:
		e.Text = fmt.Sprintf("after %v it has no link to %s, and %v", after, r.Master.Addr, denied)
		e.Hint = "set it in the server's config file"
	default:
		e.Text = fmt.Sprintf("after %v it has no link to %s", after, r.Master.Addr)
		e.Hint = "check its log, and that its host can reach the master (address, bind, protected mode, firewall)"
	}
	if last.LinkDownFor > 0 {
		e.Text += fmt.Sprintf(" (down for %v)", last.LinkDownFor)
	}
	return e
}

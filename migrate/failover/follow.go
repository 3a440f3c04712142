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
	// followPoll is how often a replica is asked for its progress.
	followPoll = 100 * time.Millisecond
	// followSteady is how many checks in a row must find a copy under way before it is
	// believed, as long as no byte has arrived. A master may save for minutes before
	// it sends. But a replica that is refused looks the same for moments, many times a
	// second.
	followSteady = 10
)

// FollowRequest says who is to follow whom.
type FollowRequest struct {
	Replica, Master redis.Target
	// Progress, if set, is called after each check of the replica, on the caller's
	// goroutine. It must not block for long.
	Progress func(FollowProgress)
}

// FollowProgress is how far a replica is.
type FollowProgress struct {
	// Elapsed is the time since REPLICAOF.
	Elapsed time.Duration
	// Looks is how many checks in a row have found a copy under way.
	Looks int
	redis.Replication
}

// copying says that a copy is really under way.
func (p FollowProgress) copying() bool {
	return p.Syncing && (p.SyncTotal > 0 || p.SyncRead > 0 || p.Looks >= followSteady)
}

// Done says that the link is up and the copy done.
func (p FollowProgress) Done() bool { return p.LinkUp && !p.Syncing }

// BeginFollow makes one server the replica of another. It returns when the copy is
// done or under way, since a large one takes longer than a person waits. If ctx ends
// first, it returns the reason. The replica's data is replaced; the caller has to
// decide whether it may be (CheckAttach). After an error REPLICAOF may still be in
// force, and then the replica goes on trying.
func BeginFollow(ctx context.Context, r FollowRequest) (FollowProgress, error) {
	none := FollowProgress{}
	host, port, err := net.SplitHostPort(r.Master.Addr)
	if err != nil {
		return none, &redis.Error{Addr: r.Master.Addr, Kind: redis.ErrUnreachable, Text: "not a host:port address", Cause: err}
	}
	// A master that can't be used would make a replica drop its data for nothing.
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
	progress, err := waitLink(ctx, r, wait{denied: denied, begun: true})
	if err != nil {
		return progress, err
	}
	// This keeps the role over a restart if the server has a configuration file.
	// Sentinel does the same. Without a file nothing can be done.
	_, _ = c.Do(ctx, "CONFIG", "REWRITE")
	return progress, nil
}

// AwaitCopy returns when a replica's link is up and its copy is done. If ctx ends
// first, it returns how far the replica is, and an error.
func AwaitCopy(ctx context.Context, r FollowRequest) (FollowProgress, error) {
	return waitLink(ctx, r, wait{})
}

// setMasterAuth gives the replica the credentials for its master, or removes those
// that the master would refuse. Its error is not fatal: where CONFIG is forbidden,
// the file may have the right values already. The error is reported if the link
// stays down.
func setMasterAuth(ctx context.Context, c *resp.Client, login topology.Credentials) error {
	// Redis has masteruser from version 6 on. Before that, clearing it fails, which
	// does no harm.
	if err := configSet(ctx, c, "masteruser", login.User); err != nil && login.User != "" {
		return fmt.Errorf("its masteruser could not be set (%w)", err)
	}
	if err := configSet(ctx, c, "masterauth", login.Password); err != nil && login.Password != "" {
		return fmt.Errorf("its masterauth could not be set (%w)", err)
	}
	return nil
}

// setMasterTLS tells the replica whether its master takes TLS. Where the cluster uses none, that
// is left as it is. Its error is no more fatal than that of setMasterAuth.
func setMasterTLS(ctx context.Context, c *resp.Client, master redis.Target) error {
	if !master.TLS.On {
		return nil
	}
	value := "yes"
	if master.TLS.Optional {
		asked, err := redis.Dial(ctx, master)
		if err != nil {
			return err
		}
		if !asked.Secured() {
			value = "no"
		}
		asked.Close()
	}
	if err := configSet(ctx, c, "tls-replication", value); err != nil && value == "yes" {
		return fmt.Errorf("its tls-replication could not be set (%w)", err)
	}
	return nil
}

// configSet replaces the server's error by its text without the value: a server
// whose CONFIG was renamed repeats the arguments of the unknown command.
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

// wait is what waitLink waits for.
type wait struct {
	// denied is why what it needs for the link could not be set; nil when it was.
	denied error
	// begun: it is enough that a copy is under way.
	begun bool
}

// waitLink checks the replica until its link is up. A replica may not answer for
// long while it drops its old data or loads the copy. So a check that fails is
// repeated on a new connection, as long as ctx lasts.
func waitLink(ctx context.Context, r FollowRequest, w wait) (FollowProgress, error) {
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
				if done, err := r.look(last); done || err != nil || w.begun && last.copying() {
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

// look reports progress and says whether the replica has arrived.
func (r FollowRequest) look(now FollowProgress) (done bool, err error) {
	if r.Progress != nil {
		r.Progress(now)
	}
	if now.Role == redis.RoleMaster {
		return false, &redis.Error{Addr: r.Replica.Addr, Kind: redis.ErrNoLink, Text: "an external client has made it a master", Hint: "find that client, then retry"}
	}
	return now.Done(), nil
}

// noLink names the most likely reason why the link is not up.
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

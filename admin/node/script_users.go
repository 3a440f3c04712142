package node

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/acl"
)

const (
	// pruneGrace lets a deleted user's scripts finish: a server closes a shared connection whose current user is deleted.
	pruneGrace = time.Second
	// pruneInterval is the period of pruning when nothing changes. It covers servers that were unreachable or have reloaded old
	// users from their config file.
	pruneInterval = time.Minute
	pruneTimeout  = 5 * time.Second
)

// pruneScriptUsers deletes the script users of deleted ACL users and removed nodes from all servers, until ctx is canceled. It
// requires state format 7, because the names that older nodes create identify neither the user nor the node.
func (n *Node) pruneScriptUsers(ctx context.Context) {
	tick := time.NewTicker(pruneGrace)
	defer tick.Stop()
	var previous string
	var pruned time.Time
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		s := n.store.State()
		owners := fmt.Sprint(slices.Sorted(maps.Keys(s.Users)), slices.Sorted(maps.Keys(s.Nodes)))
		if owners != previous {
			previous, pruned = owners, time.Time{}
		} else if s.Format >= 7 && time.Since(pruned) >= pruneInterval {
			var servers sync.WaitGroup
			for _, server := range redis.Targets(s) {
				servers.Go(func() {
					if err := pruneServer(ctx, server, n.store.State); err != nil {
						n.log.Debug("cannot delete obsolete script users", "server", server.Addr, "error", err)
					}
				})
			}
			servers.Wait()
			pruned = time.Now()
		}
	}
}

func pruneServer(ctx context.Context, server redis.Target, state func() *topology.State) error {
	ctx, cancel := context.WithTimeout(ctx, pruneTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, server)
	if err != nil {
		return err
	}
	defer c.Close()
	list, err := c.Do(ctx, "ACL", "USERS")
	var names []string
	for _, name := range list.Array {
		names = append(names, name.Text())
	}
	s := state() // read after listing the script users, so that the state includes the owner of any that was just created
	obsolete := acl.ObsoleteScriptUsers(names, maps.Keys(s.Users), maps.Keys(s.Nodes))
	if len(obsolete) == 0 {
		return err
	}
	if _, err := c.Do(ctx, append([]string{"ACL", "DELUSER"}, obsolete...)...); err != nil || !slices.ContainsFunc(obsolete, isFromFormat6) {
		return err
	}
	// A script user from state format 6 that was saved to the config file may keep the server from restarting, so rewrite the file.
	stats, err := c.Do(ctx, "INFO", "commandstats")
	if strings.Contains(stats.Text(), "cmdstat_config|rewrite:") {
		_, err = c.Do(ctx, "CONFIG", "REWRITE")
	}
	return err
}

// isFromFormat6 reports whether a script user was created by a version that left quotes in its patterns.
func isFromFormat6(name string) bool {
	return !strings.Contains(strings.TrimPrefix(name, acl.ScriptUserPrefix), "-")
}

package admin

import (
	"context"
	"fmt"
	"sync"
	"time"

	"codis/raftstore/topology"
)

// noteUsers notes that clients use masters past the nodes, as the proxies of Codis 3 do while they still run. What they write
// to slots that move is lost.
func (o *Ops) noteUsers(ctx context.Context, done *Notes, groups []*attacher) {
	users := make([][]string, len(groups))
	var wg sync.WaitGroup
	for i, a := range groups {
		wg.Go(func() { users[i], _ = o.cfg.Redis.Users(ctx, a.target(a.lead.Addr)) }) // a preflight says why a server does not tell
	}
	wg.Wait()
	clients, masters, such := 0, 0, ""
	for i, list := range users {
		if len(list) == 0 {
			continue
		}
		if clients == 0 {
			such = list[0] + " at " + groups[i].lead.Addr
		}
		clients, masters = clients+len(list), masters+1
	}
	if clients > 0 {
		done.notef("warning: %d clients are connected directly to %d masters, such as %s: do not migrate slots until they disconnect, or their writes will be lost (for Codis 3 proxies, see codis docs codis3)", clients, masters, such)
	}
}

// readOnlyFor returns a note on clients that use a group's master past the nodes, and will get errors when it is not the master
// any more; "" where there are none.
func (o *Ops) readOnlyFor(ctx context.Context, g topology.Group, next string) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	users, _ := o.cfg.Redis.Users(ctx, o.newAttacher(o.cfg.Store.State(), g.Auth, false).target(g.Master)) // a dead master has none
	if len(users) == 0 || g.Master == next {
		return ""
	}
	return fmt.Sprintf("%d clients were connected directly to %s, such as %s, and now get -READONLY; to update Codis 3 proxies, run: codis-admin --dashboard=HOST:18080 --promote-server --gid=%d --addr=%s",
		len(users), g.Master, users[0], g.ID, next)
}

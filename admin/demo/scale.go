package demo

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"codis/admin"
	"codis/router/resp"
)

// Scale creates managed groups in a cluster of s.Nodes nodes, and waits until their replicas are in sync.
func Scale(ctx context.Context, addr string, s Shape) error {
	if err := poll(ctx, "the nodes to accept the layout", func(ctx context.Context) error {
		var f admin.Fleet
		if err := Query(ctx, addr, &f, "CODIS.SERVERS"); err != nil {
			return err
		}
		if up := slices.DeleteFunc(f.Machines, func(m admin.Machine) bool { return !m.Up }); len(up) < s.allNodes() {
			return fmt.Errorf("%d of %d nodes have reported", len(up), s.allNodes())
		}
		return send(ctx, addr, "CODIS.SCALE", "GROUPS", strconv.Itoa(s.Groups), "REPLICAS", strconv.Itoa(s.Replicas))
	}); err != nil {
		return err
	}
	return poll(ctx, "the servers to start", func(ctx context.Context) error {
		var f admin.Fleet
		switch err := Query(ctx, addr, &f, "CODIS.SERVERS"); {
		case err != nil:
			return err
		case f.Task != nil && f.Task.State == "failed":
			return final(fmt.Errorf("start the servers: %s", f.Task.Reason))
		case !f.Settled:
			return fmt.Errorf("in progress: %q", slices.Concat(f.Activity, f.Blocked))
		}
		return nil
	})
}

// addStandby makes the second site the standby, and waits until it could take over.
func addStandby(ctx context.Context, addr string) error {
	if err := change(ctx, addr, "CODIS.SITE", "STANDBY", standbySite); err != nil {
		return err
	}
	return poll(ctx, "the standby site to synchronize", func(ctx context.Context) error {
		var all admin.Sites
		if err := Query(ctx, addr, &all, "CODIS.SITES"); err != nil {
			return err
		}
		site := all.Sites[len(all.Sites)-1]
		if !site.CanTakeOver || slices.ContainsFunc(site.Groups, func(g admin.SiteGroup) bool { return !g.Connected }) {
			return fmt.Errorf("site %s is not ready: %q", site.Name, site.Why)
		}
		return nil
	})
}

// Query decodes the JSON reply of an admin command into v.
func Query(ctx context.Context, addr string, v any, command ...string) error {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr})
	if err != nil {
		return err
	}
	defer c.Close()
	reply, err := c.Do(ctx, append([]string{"CODIS.JSON"}, command...)...)
	if err != nil {
		return err
	}
	return json.Unmarshal(reply.Str, v)
}

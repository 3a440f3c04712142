package lab

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"codis/router/resp"
	"codis/testdata/lab/launch"
)

// ValkeySlots is the number of slots in cluster mode.
const ValkeySlots = 16384

// Valkey is a Valkey 9 server in cluster mode.
type Valkey struct {
	*Redis
	// ID is the server's node ID in the cluster.
	ID      string
	busPort string
}

// ValkeySpec describes a Valkey cluster.
type ValkeySpec struct {
	// Path is the path of the server executable.
	Path string
	// Servers is the number of servers. All start as masters.
	Servers int
	// Owners is the number of servers, starting with the first, that get equal ranges of slots.
	Owners int
	// More holds additional command-line arguments.
	More []string
}

// StartValkeyCluster starts a cluster, and waits until every server knows all others and the owners of all slots.
func (l *Lab) StartValkeyCluster(ctx context.Context, spec ValkeySpec) (servers []*Valkey, err error) {
	for i := range spec.Servers {
		bus, err := FreePort()
		if err != nil {
			return nil, err
		}
		v := &Valkey{busPort: strconv.Itoa(bus)}
		args := append([]string{"--cluster-enabled", "yes", "--cluster-port", v.busPort, "--cluster-allow-replica-migration", "no"}, spec.More...)
		if v.Redis, err = l.StartRedis(ctx, RedisSpec{Name: fmt.Sprint("valkey ", i+1), Path: spec.Path, More: args}); err != nil {
			return nil, err
		}
		id, err := v.Cluster(ctx, "MYID")
		if err != nil {
			return nil, err
		}
		v.ID = id.Text()
		cmds := [][]string{{"SET-CONFIG-EPOCH", strconv.Itoa(i + 1)}}
		if i < spec.Owners {
			cmds = append(cmds, []string{"ADDSLOTSRANGE", strconv.Itoa(i * ValkeySlots / spec.Owners), strconv.Itoa((i+1)*ValkeySlots/spec.Owners - 1)})
		}
		for _, peer := range servers {
			cmds = append(cmds, []string{"MEET", "127.0.0.1", strconv.Itoa(peer.Port), peer.busPort})
		}
		for _, cmd := range cmds {
			if _, err := v.Cluster(ctx, cmd...); err != nil {
				return nil, err
			}
		}
		servers = append(servers, v)
	}
	want := map[string]string{"cluster_state": "ok", "cluster_known_nodes": strconv.Itoa(spec.Servers), "cluster_slots_ok": strconv.Itoa(ValkeySlots)}
	for _, v := range servers {
		if err := WaitInfo(ctx, v.Redis, want, "CLUSTER", "INFO"); err != nil {
			return nil, err
		}
	}
	return servers, nil
}

// WaitInfo polls a server with a command that replies in the format of INFO, until the reply has the wanted fields.
func WaitInfo(ctx context.Context, r *Redis, want map[string]string, cmd ...string) error {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: r.Addr, Timeout: launch.Timeout})
	if err != nil {
		return err
	}
	defer c.Close()
	return launch.WaitUntil(ctx, r.Process, func() error {
		info, err := c.Do(ctx, cmd...)
		got := resp.ParseInfo(info.Text())
		for name, value := range want {
			if err == nil && got[name] != value {
				err = fmt.Errorf("%s is %q, not %q", name, got[name], value)
			}
		}
		return err
	})
}

// Cluster runs a subcommand of CLUSTER.
func (v *Valkey) Cluster(ctx context.Context, args ...string) (resp.Reply, error) {
	return Do(ctx, v.Addr, 5*time.Minute, append([]string{"CLUSTER"}, args...)...)
}

// Migrate moves the slots from 0 to last to another master with atomic slot migration, and waits until that has finished.
func (v *Valkey) Migrate(ctx context.Context, last int, to *Valkey) error {
	if _, err := v.Cluster(ctx, "MIGRATESLOTS", "SLOTSRANGE", "0", strconv.Itoa(last), "NODE", to.ID); err != nil {
		return err
	}
	for ; ctx.Err() == nil; Sleep(ctx, 5*time.Millisecond) {
		list, err := v.Cluster(ctx, "GETSLOTMIGRATIONS")
		if err != nil {
			return err
		}
		if len(list.Array) == 0 {
			continue
		}
		switch fields := Fields(list.Array[0]); fields["state"] {
		case "success":
			return nil
		case "failed", "cancelled":
			return fmt.Errorf("migration %s: %s", fields["state"], fields["message"])
		}
	}
	return ctx.Err()
}

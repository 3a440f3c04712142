package copier

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/internal/catchup"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/door"
	"codis/router/resp"
)

// Place is a Redis deployment: a standalone server, a Redis Cluster or a Codis cluster.
type Place struct {
	// Kind describes the type of deployment for messages.
	Kind string
	// Masters lists the addresses of the masters in sorted order.
	Masters []string
	// ScriptsWrite is true if scripts can write to a master that rejects writes, as before Redis 7.
	ScriptsWrite bool

	entry   redis.Target
	servers redis.Target // credentials and TLS settings for the masters; Addr is unused
	// proxied is true if the entry address is a Codis node, which may serve reads from lagging replicas.
	proxied bool
	// runIDs holds the run ID that a Codis cluster has recorded for each server.
	runIDs map[string]string
	// old is set to the server's version if it is too old to have a replication ID, in which case its stream cannot be read.
	old string
	// slots maps the slots of a Redis Cluster to their masters. It is nil if the entry accepts all keys.
	slots *[door.ClusterSlots]string
}

// Access holds the address and credentials of a deployment.
type Access struct {
	// Entry is any address of the deployment: a server, a node, or a Sentinel that monitors exactly one master.
	Entry redis.Target
	// Servers holds the credentials and TLS settings for the servers behind a Codis cluster or a Sentinel. Its Addr is ignored.
	Servers redis.Target
}

// Find discovers the deployment behind an address.
func Find(ctx context.Context, a Access) (*Place, error) {
	c, err := redis.Dial(ctx, a.Entry)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return nil, redis.Explain(a.Entry.Addr, err)
	}
	p, info := &Place{entry: a.Entry, servers: a.Entry}, resp.ParseInfo(reply.Text())
	version, _ := redis.ParseVersion(info["redis_version"])
	p.ScriptsWrite = version.Less(redis.Version{Major: 7})
	switch {
	case redis.IsCodis(info):
		p.Kind, p.servers, p.proxied = "a cluster of Codis", a.Servers, true
		err = p.loadGroups(ctx, c)
	case info["redis_mode"] == "sentinel", info["server_mode"] == "sentinel": // Valkey renamed the field
		return findViaSentinel(ctx, c, a.Servers)
	case info["cluster_enabled"] == "1":
		p.Kind = "a Redis Cluster"
		err = p.loadSlots(ctx, c)
	case info["role"] == "slave":
		return nil, fmt.Errorf("%s is a replica; specify its master %s", a.Entry.Addr, net.JoinHostPort(info["master_host"], info["master_port"]))
	default:
		p.Kind, p.Masters = "a redis-server", []string{a.Entry.Addr}
		if info["master_replid"] == "" {
			p.old = info["redis_version"]
		}
	}
	if err != nil {
		return nil, redis.Explain(a.Entry.Addr, err)
	}
	slices.Sort(p.Masters)
	p.Masters = slices.Compact(p.Masters)
	return p, nil
}

// findViaSentinel discovers the master that a Sentinel monitors.
func findViaSentinel(ctx context.Context, c *resp.Client, servers redis.Target) (*Place, error) {
	list, err := c.Do(ctx, "SENTINEL", "MASTERS")
	if err != nil {
		return nil, redis.Explain(c.Addr(), err)
	}
	var addrs []string
	for _, master := range list.Array {
		fields := redis.Fields(master)
		addrs = append(addrs, net.JoinHostPort(fields["ip"].Text(), fields["port"].Text()))
	}
	if len(addrs) != 1 {
		return nil, fmt.Errorf("the Sentinel %s monitors %d masters; specify the address of one of them: %s", c.Addr(), len(addrs), strings.Join(addrs, ", "))
	}
	servers.Addr = addrs[0]
	return Find(ctx, Access{Entry: servers, Servers: servers})
}

// loadGroups queries a Codis node for the masters of its groups.
func (p *Place) loadGroups(ctx context.Context, c *resp.Client) error {
	reply, err := c.Do(ctx, "CODIS.JSON", "CODIS.GROUPS")
	if err != nil {
		return err
	}
	var groups []struct {
		Master  string `json:"master"`
		Servers []struct {
			Addr  string `json:"addr"`
			RunID string `json:"run_id"`
		} `json:"servers"`
	}
	if err := json.Unmarshal([]byte(reply.Text()), &groups); err != nil {
		return err
	}
	p.runIDs = map[string]string{}
	for _, g := range groups {
		for _, s := range g.Servers {
			p.runIDs[s.Addr] = s.RunID
		}
		p.Masters = append(p.Masters, g.Master)
	}
	return nil
}

// loadSlots queries a Redis Cluster server for the slot map.
func (p *Place) loadSlots(ctx context.Context, c *resp.Client) error {
	reply, err := c.Do(ctx, "CLUSTER", "SLOTS")
	if err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(p.entry.Addr)
	p.slots = new([door.ClusterSlots]string)
	for _, r := range reply.Array {
		if len(r.Array) < 3 || len(r.Array[2].Array) < 2 {
			return resp.ErrProtocol
		}
		master := r.Array[2].Array
		at := master[0].Text()
		if at == "" || at == "?" { // the server does not know its own address
			at = host
		}
		addr := net.JoinHostPort(at, strconv.FormatInt(master[1].Int, 10))
		p.Masters = append(p.Masters, addr)
		for slot := max(0, r.Array[0].Int); slot <= min(r.Array[1].Int, door.ClusterSlots-1); slot++ {
			p.slots[slot] = addr
		}
	}
	if slot := slices.Index(p.slots[:], ""); slot >= 0 {
		return fmt.Errorf("slot %d of the Redis Cluster has no master", slot)
	}
	return nil
}

// rediscover returns the current topology. It fails if the masters have changed, because the new masters' writes were not tracked.
func (p *Place) rediscover(ctx context.Context) (*Place, error) {
	now, err := Find(ctx, Access{Entry: p.entry, Servers: p.servers})
	if err == nil && !slices.Equal(now.Masters, p.Masters) {
		err = fmt.Errorf("%w: the masters of %s have changed to %s from %s", ErrAgain, p.entry.Addr, strings.Join(now.Masters, ", "), strings.Join(p.Masters, ", "))
	}
	return now, err
}

// master returns the Target for one of the masters.
func (p *Place) master(addr string) redis.Target {
	t := p.servers
	t.Addr = addr
	return t
}

// at returns the Target for the entry address or one of the masters.
func (p *Place) at(addr string) redis.Target {
	if addr == p.entry.Addr {
		return p.entry
	}
	return p.master(addr)
}

// endpoint returns the address that accepts commands for a key.
func (p *Place) endpoint(key []byte) string {
	if p.slots == nil {
		return p.entry.Addr
	}
	return p.slots[door.KeySlot(key)]
}

// endpoints returns the servers that accept commands for keys.
func (p *Place) endpoints() []redis.Target {
	if p.slots == nil {
		return []redis.Target{p.entry}
	}
	return p.masters()
}

func (p *Place) masters() []redis.Target {
	var list []redis.Target
	for _, addr := range p.Masters {
		list = append(list, p.master(addr))
	}
	return list
}

// hasKeys reports whether the deployment has any key that is visible to clients.
func (p *Place) hasKeys(ctx context.Context) (bool, error) {
	for _, t := range p.endpoints() {
		c, err := dial(ctx, t)
		if err != nil {
			return false, err
		}
		defer c.Close()
		info, err := c.Info(ctx, "keyspace")
		if err != nil {
			return false, err
		}
		for _, db := range pipeline.Databases(info) {
			if err := c.Select(ctx, db.Number); err != nil {
				return false, err
			}
			if r, err := c.One(ctx, "RANDOMKEY"); err != nil || r.Text() != "" {
				return err == nil, err
			}
		}
	}
	return false, nil
}

// requestTimeout bounds one pipeline of requests.
const requestTimeout = time.Minute

func dial(ctx context.Context, t redis.Target) (*pipeline.Conn, error) {
	c, err := pipeline.Dial(ctx, options(t))
	if err != nil {
		return nil, redis.Explain(t.Addr, err)
	}
	c.KeepOpen() // workers and scans can be idle for longer than the server's timeout
	return c, nil
}

// command sends one command on a new connection.
func command(ctx context.Context, t redis.Target, args ...string) (resp.Reply, error) {
	c, err := dial(ctx, t)
	if err != nil {
		return resp.Reply{}, err
	}
	defer c.Close()
	return c.One(ctx, args...)
}

func options(t redis.Target) resp.ClientOptions {
	return t.Options("", 5*time.Second, requestTimeout)
}

// ErrAgain is returned, wrapped, when the copy must be restarted.
var ErrAgain = catchup.ErrAgain

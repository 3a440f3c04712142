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

// Place is where keys are: a redis-server, a Redis Cluster, or a cluster of Codis.
type Place struct {
	// Kind is a word for people.
	Kind string
	// Masters are the servers that have the keys, sorted.
	Masters []string
	// ScriptsWrite says that scripts (EVAL) write even at a master that refuses writes, as they do before Redis 7.
	ScriptsWrite bool

	entry   redis.Target
	servers redis.Target // how the masters are reached; the address is not used
	// proxied says that a node is in front of the masters. It may answer reads from replicas, which are behind.
	proxied bool
	// runIDs holds the run ID that a Codis cluster has recorded for each server.
	runIDs map[string]string
	// old is the version of a server that does not name its history, so that nobody can follow it.
	old string
	// slots are the masters by slot where clients have to know them; else the entry takes every key.
	slots *[door.ClusterSlots]string
}

// Access says how to reach a place.
type Access struct {
	// Entry is any address of it: a server, a node, or a Sentinel that watches one master.
	Entry redis.Target
	// Servers says how to reach the redis-servers behind a cluster of Codis or a Sentinel. Its address is not used.
	Servers redis.Target
}

// Find finds out what is at an address.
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
		err = p.askGroups(ctx, c)
	case info["redis_mode"] == "sentinel", info["server_mode"] == "sentinel": // Valkey renamed the field
		return watched(ctx, c, a.Servers)
	case info["cluster_enabled"] == "1":
		p.Kind = "a Redis Cluster"
		err = p.askSlots(ctx, c)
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

// watched finds the master of a Sentinel.
func watched(ctx context.Context, c *resp.Client, servers redis.Target) (*Place, error) {
	list, err := c.Do(ctx, "SENTINEL", "MASTERS")
	if err != nil {
		return nil, redis.Explain(c.Addr(), err)
	}
	var addrs []string
	for _, master := range list.Array {
		fields := fieldsOf(master)
		addrs = append(addrs, net.JoinHostPort(fields["ip"], fields["port"]))
	}
	if len(addrs) != 1 {
		return nil, fmt.Errorf("the Sentinel %s monitors %d masters; specify the address of one of them: %s", c.Addr(), len(addrs), strings.Join(addrs, ", "))
	}
	servers.Addr = addrs[0]
	return Find(ctx, Access{Entry: servers, Servers: servers})
}

// askGroups asks a node for the masters of its groups.
func (p *Place) askGroups(ctx context.Context, c *resp.Client) error {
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

// askSlots asks a server of a Redis Cluster who has which slots.
func (p *Place) askSlots(ctx context.Context, c *resp.Client) error {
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
		if at == "" || at == "?" { // it does not know its own address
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

// again finds the same place as it is now. Its masters must be those of before: what others have written nobody has followed.
func (p *Place) again(ctx context.Context) (*Place, error) {
	now, err := Find(ctx, Access{Entry: p.entry, Servers: p.servers})
	if err == nil && !slices.Equal(now.Masters, p.Masters) {
		err = fmt.Errorf("%w: the masters of %s have changed to %s from %s", ErrAgain, p.entry.Addr, strings.Join(now.Masters, ", "), strings.Join(p.Masters, ", "))
	}
	return now, err
}

// master says how to reach one of the masters.
func (p *Place) master(addr string) redis.Target {
	t := p.servers
	t.Addr = addr
	return t
}

// at says how to reach the entry or a master.
func (p *Place) at(addr string) redis.Target {
	if addr == p.entry.Addr {
		return p.entry
	}
	return p.master(addr)
}

// door returns the address that accepts commands for a key.
func (p *Place) door(key []byte) string {
	if p.slots == nil {
		return p.entry.Addr
	}
	return p.slots[door.KeySlot(key)]
}

// doors are the servers that take commands for keys.
func (p *Place) doors() []redis.Target {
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

// hasKeys says whether there is any key that clients see.
func (p *Place) hasKeys(ctx context.Context) (bool, error) {
	for _, t := range p.doors() {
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

// exchange is how long a server may take for some requests.
const exchange = time.Minute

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

// fieldsOf reads an array of alternating names and values.
func fieldsOf(r resp.Reply) map[string]string {
	fields := map[string]string{}
	for i := 0; i+1 < len(r.Array); i += 2 {
		fields[r.Array[i].Text()] = r.Array[i+1].Text()
	}
	return fields
}

func options(t redis.Target) resp.ClientOptions {
	return resp.ClientOptions{Addr: t.Addr, User: t.Auth.User, Password: t.Auth.Password, TLS: t.TLS, DialTimeout: 5 * time.Second, Timeout: exchange}
}

// ErrAgain is returned, wrapped, when the copying has to begin again.
var ErrAgain = catchup.ErrAgain

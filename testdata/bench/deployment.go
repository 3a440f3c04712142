package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"codis/raftstore/topology"
	"codis/testdata/lab"
)

const (
	shards = 3
	// failureTimeout is both down-after and cluster-node-timeout, in milliseconds.
	failureTimeout = "3000"
	// movedSlots is half of the first master's slots, of topology.SlotCount in all.
	movedSlots = topology.SlotCount / shards / 2
	// poolSize is the maximum number of connections to each Codis node or Valkey master.
	poolSize = 64
)

// deployment is a Codis or Valkey cluster in which each master has one replica, together with its clients.
type deployment struct {
	masters, replicas []*lab.Redis
	// clients get requests in turn.
	clients []redis.UniversalClient
	// migrate moves the share of the slots that movedSlots defines from the first master to the second.
	migrate func(context.Context) error
	// pids holds all running servers and nodes.
	pids []int
	// killedCPU is the CPU time that the killed master had used.
	killedCPU time.Duration
	keys      int
	value     string
}

// clientOptions turns off the library's delays between attempts, which would add to the recovery time. openLoop retries instead.
func clientOptions(addrs ...string) *redis.UniversalOptions {
	return &redis.UniversalOptions{Addrs: addrs, PoolSize: poolSize, ReadTimeout: requestDeadline, ContextTimeoutEnabled: true,
		DialerRetries: 1, MaxRetries: -1, MinRetryBackoff: -1, MaxRetryBackoff: -1}
}

func (d *deployment) addShard(master, replica *lab.Redis) {
	d.masters, d.replicas, d.pids = append(d.masters, master), append(d.replicas, replica), append(d.pids, master.PID(), replica.PID())
}

func (b *bench) deployCodis(ctx context.Context, l *lab.Lab, d *deployment) (err error) {
	var groups [][]string
	for i := range shards {
		var pair [2]*lab.Redis
		for j := range pair {
			if pair[j], err = l.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprintf("group %d server %d", i+1, j+1), Path: b.valkey}); err != nil {
				return err
			}
		}
		d.addShard(pair[0], pair[1])
		groups = append(groups, []string{pair[0].Addr, pair[1].Addr})
	}
	nodes, err := l.StartCluster(ctx, lab.NodeSpec{ID: "n", Path: b.codis, More: []string{"--loops", strconv.Itoa(b.loops)}}, 3, lab.Groups(groups...))
	if err != nil {
		return err
	}
	for _, n := range nodes {
		d.pids, d.clients = append(d.pids, n.PID()), append(d.clients, redis.NewClient(clientOptions(n.Addr).Simple()))
	}
	d.migrate = func(ctx context.Context) error {
		return lab.RunJob(ctx, nodes[0].Addr, "CODIS.MIGRATE", "0", strconv.Itoa(movedSlots-1), "2")
	}
	_, err = query(ctx, nodes[0].Addr, "CODIS.CONFIG", "SET", "down-after", failureTimeout+"ms")
	return err
}

func (b *bench) deployValkey(ctx context.Context, l *lab.Lab, d *deployment) error {
	// Like Codis, the cluster keeps serving the other slots while a master is down.
	servers, err := l.StartValkeyCluster(ctx, lab.ValkeySpec{Path: b.valkey, Servers: 2 * shards, Owners: shards,
		More: []string{"--cluster-node-timeout", failureTimeout, "--cluster-require-full-coverage", "no"}})
	if err != nil {
		return err
	}
	for i, replica := range servers[shards:] {
		if _, err := replica.Cluster(ctx, "REPLICATE", servers[i].ID); err != nil {
			return err
		}
		d.addShard(servers[i].Redis, replica.Redis)
	}
	options := clientOptions(servers[0].Addr).Cluster()
	options.DisableRoutingPolicies = true // saves a lookup per request that GET and SET do not need
	d.clients = append(d.clients, redis.NewClusterClient(options))
	d.migrate = func(ctx context.Context) error {
		return servers[0].Migrate(ctx, movedSlots*lab.ValkeySlots/topology.SlotCount-1, servers[1])
	}
	return nil
}

func keyName(i int) string { return "key:" + strconv.Itoa(i) }

// fill waits for the replicas to connect, and writes all keys.
func (d *deployment) fill(ctx context.Context, keys int) error {
	d.keys, d.value = keys, strings.Repeat("0123456789", 10)
	for _, replica := range d.replicas {
		if err := lab.WaitInfo(ctx, replica, map[string]string{"master_link_status": "up"}, "INFO", "replication"); err != nil {
			return err
		}
	}
	pipe := d.clients[0].Pipeline()
	for i := range keys {
		if pipe.Set(ctx, keyName(i), d.value, 0); pipe.Len() == 1000 || i == keys-1 {
			if _, err := pipe.Exec(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// attempt sends request i, which is the same for both systems. Every fifth is a SET. A missing key is an error.
func (d *deployment) attempt(ctx context.Context, i int) (err error) {
	client, key := d.clients[i%len(d.clients)], keyName(rand.New(rand.NewPCG(uint64(i), 1)).IntN(d.keys))
	if i%5 == 0 {
		err = client.Set(ctx, key, d.value, 0).Err()
	} else {
		err = client.Get(ctx, key).Err()
	}
	if cluster, ok := client.(*redis.ClusterClient); ok && err != nil {
		cluster.ReloadState(ctx) // after a connection error, the library would keep its slot map for up to a minute
	}
	return err
}

// cpu returns the CPU time that all server-side processes have used so far.
func (d *deployment) cpu() (time.Duration, error) {
	running, err := lab.TotalCPU(d.pids...)
	return running + d.killedCPU, err
}

// failOver kills the last master, which the migration does not involve, and waits until its replica is a master.
func (d *deployment) failOver(ctx context.Context) (err error) {
	master, replica := d.masters[shards-1], d.replicas[shards-1]
	d.killedCPU, err = lab.TotalCPU(master.PID())
	master.Kill()
	d.masters[shards-1] = replica
	d.pids = slices.DeleteFunc(d.pids, func(pid int) bool { return pid == master.PID() })
	return errors.Join(err, lab.WaitInfo(ctx, replica, map[string]string{"role": "master"}, "INFO", "replication"))
}

// checkKeys verifies that the masters have all keys, and that each has its share, given in sixths, to within 2% of all keys.
func (d *deployment) checkKeys(ctx context.Context, sixths [shards]int) error {
	total := 0
	for i, master := range d.masters {
		size, err := query(ctx, master.Addr, "DBSIZE")
		if err != nil {
			return err
		}
		got, want := int(size.Int), d.keys*sixths[i]/6
		if max(got-want, want-got) > d.keys/50 {
			return fmt.Errorf("master %d has %d keys instead of about %d", i+1, got, want)
		}
		total += got
	}
	const reservedKeys = 2 * shards // Codis stores a label and a marker in each group
	if total < d.keys || total > d.keys+reservedKeys {
		return fmt.Errorf("the masters have %d keys instead of %d", total, d.keys)
	}
	return nil
}

package inuse

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/router/resp"
	"codis/testdata/lab"
)

// Kind is a kind of key in database 0, and the prefix of its names.
type Kind string

const (
	// Cache keys are strings that expire in an hour, and Session keys strings that expire in a day.
	Cache   Kind = "cache:page:"
	Session Kind = "session:"
	// Entity keys are hashes without a TTL.
	Entity Kind = "user:"
)

// Key returns the name of the ith key of a kind.
func Key(kind Kind, i int) string {
	if kind == Session {
		return fmt.Sprintf("%s%032x", kind, uint64(i+1)*0x9e3779b97f4a7c15)
	}
	return fmt.Sprint(kind, i)
}

// bytesPerRound is an upper estimate of the memory of one key of each kind.
const bytesPerRound = 2200

// fill writes keys until the masters use their share of maxmemory, or evict.
func (c *Cluster) fill(ctx context.Context) error {
	client, err := resp.Dial(ctx, resp.ClientOptions{Addr: c.Nodes[0].Addr, Timeout: timeout})
	if err != nil {
		return err
	}
	defer client.Close()
	page, session, profile := strings.Repeat("p", 1000), strings.Repeat("s", 300), strings.Repeat("u", 60)
	for {
		reply, err := client.Do(ctx, "INFO")
		if err != nil {
			return err
		}
		info := resp.ParseInfo(reply.Text())
		missing := (Groups*c.MaxMemory*c.Fill/100 - info.Int("used_memory")) / bytesPerRound
		if c.Fill < 100 && missing <= 0 || info.Int("evicted_keys") > int64(c.Keys)/20 {
			return nil
		}
		var commands [][]string
		for range min(max(missing, 100), 2000) {
			commands = append(commands, []string{"SET", Key(Cache, c.Keys), page, "EX", "3600"}, []string{"SET", Key(Session, c.Keys), session, "EX", "86400"},
				[]string{"HSET", Key(Entity, c.Keys), "name", profile, "city", profile, "mail", profile, "plan", profile})
			c.Keys++
		}
		replies, err := client.Pipeline(ctx, commands...)
		for _, reply := range replies {
			if err == nil {
				err = reply.Err()
			}
		}
		if err != nil {
			return fmt.Errorf("fill the cluster: %w", err)
		}
	}
}

// awaitProbes waits until the leader has seen the data, because its decisions depend on that.
func (c *Cluster) awaitProbes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		memory, err := c.Memory(ctx)
		if err == nil && slices.Min(memory) > c.MaxMemory*c.Fill/100*9/10 {
			return nil
		}
		if !lab.Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("the leader reports the memory %v: %w", memory, cmp.Or(err, ctx.Err()))
		}
	}
}

// Memory returns the memory that each group's master uses, as the leader has last probed it.
func (c *Cluster) Memory(ctx context.Context) (memory []int64, _ error) {
	reply, err := lab.Do(ctx, c.Nodes[0].Addr, timeout, "CODIS.JSON", "CODIS.GROUPS")
	if err != nil {
		return nil, err
	}
	var groups []admin.Group
	if err := json.Unmarshal(reply.Str, &groups); err != nil {
		return nil, err
	}
	for _, g := range groups {
		if g.Memory == nil {
			return nil, fmt.Errorf("the memory of group %d is unknown", g.ID)
		}
		memory = append(memory, *g.Memory)
	}
	return memory, nil
}

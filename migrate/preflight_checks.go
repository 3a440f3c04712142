package migrate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// inspection holds the state of the checks for one pair of groups.
type inspection struct {
	state    *topology.State
	pair     pairMoves
	from, to redis.Facts
	// replicas are the reachable replicas of the target, and inSync the addresses of those that are replicating.
	replicas []redis.Facts
	inSync   []string
	report   Report
	// unfollowed is true if the source denies access to its replication stream.
	unfollowed bool
}

func (i *inspection) add(name string, result Result, format string, args ...any) {
	i.report = append(i.report, Check{From: i.pair.from, To: i.pair.to, Name: name, Result: result, Text: fmt.Sprintf(format, args...)})
}

// checkPair runs all checks that do not scan keys. unfollowed reports that the source denies access to its replication stream.
func (c *Controller) checkPair(ctx context.Context, s *topology.State, p pairMoves) (report Report, unfollowed bool, err error) {
	i := &inspection{state: s, pair: p}
	for _, id := range []int{p.from, p.to} {
		if _, ok := s.Groups[id]; !ok {
			return nil, false, fmt.Errorf("there is no group %d", id)
		}
	}
	if !c.inspect(ctx, i) || !i.checkReplicas() {
		return i.report, false, ctx.Err()
	}
	from, err := c.open(ctx, s, p.from)
	if err != nil {
		return nil, false, err
	}
	defer from.Close()
	to, err := c.open(ctx, s, p.to)
	if err != nil {
		return nil, false, err
	}
	defer to.Close()
	for _, check := range []func(context.Context, *pipeline.Conn, *pipeline.Conn) error{
		i.format, i.modules, i.databases, i.clocks, i.persistence, i.clients, i.searchIndexes, i.sourceMemory,
	} {
		if err := check(ctx, from, to); err != nil {
			return i.report, false, err
		}
	}
	err = i.stream(c.checkStream(ctx, s, p.from))
	return i.report, i.unfollowed, err
}

// stream records the result of opening the source's replication stream.
func (i *inspection) stream(err error) error {
	if errors.Is(err, stream.ErrRefused) {
		i.unfollowed = true
		effect := "slots are migrated a few at a time, and requests are paused while keys are copied"
		if i.pair.job.Rule != "" {
			effect = "the job completes only if all its matching keys can be copied within one pause"
		}
		i.add("stream", ResultWarn, "%v: %s; grant its ACL user PSYNC, REPLCONF and PUBLISH", err, effect)
		return nil
	}
	if err == nil {
		i.add("stream", ResultOK, "the source's replication stream is available to track writes during the copy")
	}
	return err
}

// inspect checks the role, replication link and version of every server in both groups. It returns false if a check has failed.
func (c *Controller) inspect(ctx context.Context, i *inspection) bool {
	ok := true
	fail := func(format string, args ...any) { ok = false; i.add("servers", ResultFail, format, args...) }
	var members []redis.Facts
	var outOfSync []string
	var servers []redis.Target
	for _, id := range []int{i.pair.from, i.pair.to} {
		for _, server := range i.state.Groups[id].Local().Servers {
			servers = append(servers, redis.TargetFor(i.state, id, server.Addr))
		}
	}
	seen := redis.InspectAll(ctx, servers)
	for _, id := range []int{i.pair.from, i.pair.to} {
		g := i.state.Groups[id].Local()
		for _, server := range g.Servers {
			f, err := seen[0].Facts, seen[0].Err
			seen = seen[1:]
			if id == i.pair.to && server.Addr != g.Master && err == nil {
				i.replicas = append(i.replicas, f)
			}
			switch {
			case server.Addr != g.Master && (err != nil || f.Role != redis.RoleReplica || !f.LinkUp):
				outOfSync = append(outOfSync, server.Addr)
				continue
			case err != nil:
				fail("group %d: %v", id, err)
			case server.Addr == g.Master && f.Role != redis.RoleMaster:
				fail("group %d: %s should be the master but is a %s", id, f.Addr, f.Role)
			}
			if server.Addr == g.Master && id == i.pair.from {
				i.from = f
			} else if server.Addr == g.Master {
				i.to = f
			} else if id == i.pair.to {
				i.inSync = append(i.inSync, server.Addr)
			}
			if id == i.pair.to {
				members = append(members, f)
			}
		}
	}
	if !ok {
		return false
	}
	if outOfSync != nil {
		i.add("servers", ResultWarn, "replicas that are not in sync: %s; the migration does not wait for them", strings.Join(outOfSync, ", "))
	} else {
		i.add("servers", ResultOK, "both masters have the master role, %d replicas are in sync", len(i.state.Groups[i.pair.from].Local().Servers)+len(members)-2)
	}
	source, _ := redis.ParseVersion(i.from.Version)
	for _, f := range members {
		if v, _ := redis.ParseVersion(f.Version); v.Major < source.Major || v.Major == source.Major && v.Minor < source.Minor {
			i.add("versions", ResultWarn, "%s (%s) is older than the source (%s) and may lack commands that clients use",
				f.Addr, f.VersionText(), i.from.VersionText())
		}
	}
	return true
}

// modules warns if the target lacks one of the source's modules, without which it cannot restore that module's types. This is not a
// failure, because many modules define no types.
func (i *inspection) modules(ctx context.Context, from, to *pipeline.Conn) error {
	list := func(l *pipeline.Conn) (map[string]bool, bool, error) {
		l.Add("MODULE", "LIST")
		frames, err := l.Do(ctx)
		if err != nil {
			return nil, false, err
		}
		r, _, err := resp.ParseReply(frames[0])
		names := map[string]bool{}
		for _, e := range r.Array {
			if name, ok := redis.Fields(e)["name"]; ok && name.Text() != "lua" { // Valkey's script engine has no data type
				names[name.Text()] = true
			}
		}
		return names, err == nil && r.Err() == nil, nil
	}
	has, known, err := list(from)
	if err != nil {
		return err
	}
	target, knownTo, err := list(to)
	if err != nil {
		return err
	}
	if !known || !knownTo {
		i.add("modules", ResultWarn, "a server does not report its modules")
		return nil
	}
	if has["vectorset"] {
		i.vectorUpdates(ctx, from)
	}
	var missing []string
	for name := range has {
		if !target[name] {
			missing = append(missing, name)
		}
	}
	if missing != nil {
		i.add("modules", ResultWarn, "%s lacks %s: it rejects keys of their types, so slots with such keys are not migrated", to.Addr(), strings.Join(missing, ", "))
		return nil
	}
	i.add("modules", ResultOK, "%d on the source, none missing on the target", len(has))
	return nil
}

// vectorUpdates warns if clients use VADD, because Redis leaves one that only updates an element out of the replication stream.
func (i *inspection) vectorUpdates(ctx context.Context, from *pipeline.Conn) {
	stats, _ := from.Info(ctx, "commandstats") // the next check reports a broken connection
	if stats["cmdstat_VADD"] != "" || stats["cmdstat_vadd"] != "" {
		i.add("vectors", ResultWarn, "clients use VADD on %s: Redis may not replicate the update of an existing element, so one made during the migration can be lost; send VREM before such a VADD", from.Addr())
	}
}

func (i *inspection) databases(_ context.Context, _, to *pipeline.Conn) error {
	highest := i.highestDatabase()
	switch {
	case i.to.Databases == 0:
		i.add("databases", ResultWarn, "%s does not report its number of databases; the source uses %d", to.Addr(), highest+1)
	case i.to.Databases <= highest:
		i.add("databases", ResultFail, "%s has %d, but the source uses database %d", to.Addr(), i.to.Databases, highest)
	default:
		i.add("databases", ResultOK, "the source uses %d, %s has %d", highest+1, to.Addr(), i.to.Databases)
	}
	return nil
}

// maxSkew is the maximum clock difference between servers. It matters because expiry times are copied as absolute timestamps.
const maxSkew = time.Second

func (i *inspection) clocks(ctx context.Context, from, to *pipeline.Conn) error {
	read := func(l *pipeline.Conn) (time.Duration, error) {
		began := time.Now()
		r, err := l.One(ctx, "TIME")
		if err != nil || len(r.Array) != 2 {
			return 0, err
		}
		return time.UnixMilli(redis.UnixMilli(r)).Sub(began.Add(time.Since(began) / 2)), nil
	}
	a, err := read(from)
	if err != nil {
		return err
	}
	b, err := read(to)
	if err != nil {
		return err
	}
	if skew := (a - b).Abs(); skew >= maxSkew {
		i.add("clocks", ResultFail, "the servers' clocks are %s apart, so keys would expire at the wrong time: synchronize the clocks", skew.Round(time.Millisecond))
	} else {
		i.add("clocks", ResultOK, "%s apart", skew.Round(time.Millisecond))
	}
	return nil
}

func (i *inspection) persistence(ctx context.Context, from, to *pipeline.Conn) error {
	save, err := to.Setting(ctx, "save")
	if err != nil {
		return err
	}
	appendOnly := false
	if text, err := to.Setting(ctx, "appendonly"); err != nil {
		return err
	} else if text == "yes" {
		appendOnly = true
	}
	replicas := len(i.state.Groups[i.pair.to].Local().Servers) - 1
	switch {
	case replicas == 0 && !appendOnly && save == "":
		i.add("persistence", ResultWarn, "%s has no persistence and no replica, so it would have the only copy of the migrated keys; attach a replica, or run CONFIG SET appendonly yes", to.Addr())
	case replicas == 0 && !appendOnly:
		i.add("persistence", ResultWarn, "%s has no replica and only RDB snapshots (save %q): a crash loses the keys migrated since the last snapshot; attach a replica, or run CONFIG SET appendonly yes", to.Addr(), save)
	case appendOnly:
		i.add("persistence", ResultOK, "replicas: %d, appendonly", replicas)
	default:
		if source, err := from.Setting(ctx, "appendonly"); err != nil {
			return err
		} else if source == "yes" {
			i.add("persistence", ResultWarn, "%s has no AOF, unlike the source: if all servers of its group crash, they lose the keys migrated since their last snapshot; run CONFIG SET appendonly yes on them", to.Addr())
			return nil
		}
		i.add("persistence", ResultOK, "replicas: %d, save %q", replicas, save)
	}
	return nil
}

// clients checks that connections can be killed, which a cutover must do for unreachable nodes while requests are paused. It also
// warns about external clients of the source.
func (i *inspection) clients(ctx context.Context, from, to *pipeline.Conn) error {
	for _, l := range []*pipeline.Conn{from, to} {
		l.Add("CLIENT", "LIST", "TYPE", "replica")
		l.Add("CLIENT", "KILL", "ID", strconv.FormatInt(math.MaxInt64, 10)) // no connection has this ID
		frames, err := l.Do(ctx)
		if err != nil {
			return err
		}
		for _, frame := range frames {
			if resp.IsError(frame) {
				i.add("clients", ResultFail, "cannot close connections of unreachable nodes on %s, allow CLIENT LIST and CLIENT KILL: %.80q", l.Addr(), frame)
				return nil
			}
		}
	}
	i.add("clients", ResultOK, "connections of unreachable nodes can be closed")
	list, err := from.One(ctx, "CLIENT", "LIST")
	if users := redis.Users(list.Text()); len(users) > 0 {
		i.add("clients", ResultWarn, "%d external clients use %s directly, such as %s: their writes to migrating slots would be lost; stop them first, including any Codis 3 proxies",
			len(users), from.Addr(), users[0])
	}
	return err
}

package redis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/fence"
	"codis/router/resp"
)

// Capabilities describes a server's version, configuration and ACL restrictions. It is queried when the server is attached and
// after each restart. Values that the server does not report are zero.
type Capabilities struct {
	// Product is "redis", or the prefix of a fork's own version field, such as "valkey" for valkey_version.
	Product string
	// Version is redis_version, the Redis version that the server is compatible with. Valkey always reports 7.2.4; its real version
	// is in ProductVersion.
	Version, ProductVersion string
	// Port is the server's own listening port.
	Port int
	// NoConfigFile is true if the server was started without a config file, which makes CONFIG REWRITE fail.
	NoConfigFile bool
	// Modules lists the names of the loaded modules in sorted order.
	Modules []string
	Settings
	// Sentinels is the number of Sentinels that monitor the server.
	Sentinels int
	// Denied lists the commands that the cluster may need but the server's ACL forbids.
	Denied []Denied
}

// Settings holds the redis.conf parameters that affect the cluster.
type Settings struct {
	// Known is true if the server allows CONFIG GET. MaxMemory and Policy come from INFO and are always set.
	Known bool
	// MaxMemory is the memory limit in bytes, or 0 for no limit. Policy is the maxmemory-policy.
	MaxMemory int64
	Policy    string
	Databases int
	Durable   Durable
	// MinReplicas is the value of min-replicas-to-write.
	MinReplicas int
	// Backlog is the size of the replication backlog in bytes.
	Backlog int64
	// MaxBulk is the maximum length of a value, and OutputLimit is the client output buffer limit. Both are in bytes; 0 means no
	// limit.
	MaxBulk, OutputLimit int64
	// ReplicaOutputLimit is OutputLimit for replicas.
	ReplicaOutputLimit int64
	// AnnounceIP and AnnouncePort, if set, are the address that a replica advertises to its master.
	AnnounceIP   string
	AnnouncePort int
	// HidesStale is true if a replica rejects most commands while its replication link is down.
	HidesStale bool
	// Notifies is true if keyspace notifications are enabled.
	Notifies bool
	// Syncs is true if the append-only file, when enabled, is fsynced at least once per second.
	Syncs bool
}

// Durable indicates whether a server persists its data to disk.
type Durable uint8

const (
	// DurableUnknown means that the server denies CONFIG GET.
	DurableUnknown Durable = iota
	// DurableNo means that the server restarts empty.
	DurableNo
	// DurableYes means that the server writes an AOF or snapshots.
	DurableYes
)

// Evicts reports whether the server evicts keys without a TTL when it reaches maxmemory.
func (s Settings) Evicts() bool { return s.MaxMemory > 0 && strings.HasPrefix(s.Policy, "allkeys-") }

// settings maps each queried configuration parameter to its parser.
var settings = []struct {
	name string
	read func(s *Settings, value string)
}{
	{"databases", func(s *Settings, value string) { s.Databases, _ = strconv.Atoi(value) }},
	{"save", func(s *Settings, value string) { s.notePersistence(value != "") }},
	{"appendonly", func(s *Settings, value string) { s.notePersistence(value == "yes") }},
	{"min-replicas-to-write", func(s *Settings, value string) { s.MinReplicas, _ = strconv.Atoi(value) }},
	{"repl-backlog-size", func(s *Settings, value string) { s.Backlog = size(value) }},
	{"proto-max-bulk-len", func(s *Settings, value string) { s.MaxBulk = size(value) }},
	{"replica-announce-ip", func(s *Settings, value string) { s.AnnounceIP = value }},
	{"replica-announce-port", func(s *Settings, value string) { s.AnnouncePort, _ = strconv.Atoi(value) }},
	{"replica-serve-stale-data", func(s *Settings, value string) { s.HidesStale = value == "no" }},
	{"notify-keyspace-events", func(s *Settings, value string) { s.Notifies = value != "" }},
	{"appendfsync", func(s *Settings, value string) { s.Syncs = value != "no" }},
	{"client-output-buffer-limit", func(s *Settings, value string) {
		s.OutputLimit, s.ReplicaOutputLimit = outputLimit(value, "normal"), outputLimit(value, "slave")
	}},
}

// outputLimit returns the lower of a class's limits. The value has the form "normal 0 0 0 slave 268435456 67108864 60 ...": class,
// hard limit, soft limit, seconds.
func outputLimit(value, class string) (limit int64) {
	fields := strings.Fields(value)
	if at := slices.Index(fields, class); at >= 0 && at+2 < len(fields) {
		limit = size(fields[at+1])
		if soft := size(fields[at+2]); soft > 0 && (limit == 0 || soft < limit) {
			limit = soft
		}
	}
	return limit
}

// readMemory parses the memory limit and eviction policy from INFO memory.
func (s *Settings) readMemory(info resp.Info) {
	s.MaxMemory, s.Policy = info.Int("maxmemory"), info["maxmemory_policy"]
}

func size(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

func (s *Settings) notePersistence(yes bool) {
	if yes {
		s.Durable = DurableYes
	} else if s.Durable == DurableUnknown {
		s.Durable = DurableNo
	}
}

// Use names the feature for which the cluster needs a command.
type Use string

const (
	UseFailover Use = "failover"
	// UseConfig covers persisting a server's role across restarts and copying the old master's limits on promotion.
	UseConfig Use = "configuration"
	UseMove   Use = "moving slots"
	// UseFollow covers reading the replication stream, which lets clients write to keys during their migration.
	UseFollow Use = "moving slots while clients write"
	UseGuard  Use = "restart-guard"
)

// Denied describes a command that the server's ACL forbids.
type Denied struct {
	Use Use
	// Command is the command name, including any subcommand. Key is true if only access to the cluster's reserved keys is denied.
	Command string
	Key     bool
}

// UserRule is the ACL command that creates a user with every permission that the cluster needs.
const UserRule = "ACL SETUSER codis on >PASSWORD ~* &* +@all"

// needs lists the required commands that an ACL may forbid. GroupKey stands in for all reserved keys.
var needs = []struct {
	use  Use
	args []string
}{
	{UseFailover, []string{"CLIENT", "LIST"}},
	{UseFailover, []string{"CLIENT", "KILL", "ID", "1"}},
	{UseFailover, []string{"REPLICAOF", "NO", "ONE"}},
	{UseFailover, []string{"GET", fence.GroupKey}},
	{UseFailover, []string{"SET", fence.GroupKey, "0"}},
	{UseFailover, []string{"PERSIST", fence.GroupKey}},
	{UseFailover, []string{"EVAL", "return 0", "1", fence.GroupKey}},
	{UseConfig, []string{"CONFIG", "GET", "save"}},
	{UseConfig, []string{"CONFIG", "SET", "masterauth", ""}},
	{UseConfig, []string{"CONFIG", "REWRITE"}},
	{UseGuard, []string{"ACL", "SETUSER", "codis-replica"}},
	{UseMove, []string{"SCAN", "0"}},
	{UseMove, []string{"TYPE", fence.ProbeKey}},
	{UseMove, []string{"DUMP", fence.ProbeKey}},
	{UseMove, []string{"RESTORE", fence.ProbeKey, "0", ""}},
	{UseMove, []string{"UNLINK", fence.ProbeKey}},
	{UseMove, []string{"PTTL", fence.ProbeKey}},
	{UseMove, []string{"MEMORY", "USAGE", fence.ProbeKey}},
	{UseMove, []string{"WAIT", "0", "1"}},
	{UseMove, []string{"GETRANGE", fence.ProbeKey, "0", "0"}},
	{UseMove, []string{"MSET", fence.ProbeKey, ""}},
	{UseFollow, []string{"PUBLISH", "codis:stream", ""}},
	{UseFollow, []string{"REPLCONF", "ACK", "0"}},
	{UseFollow, []string{"PSYNC", "?", "-1"}}, // Redis 7 and later reject PSYNC in a transaction regardless of the ACL
}

// AskCapabilities queries a server's capabilities. After an error, the caller must close the connection.
func AskCapabilities(ctx context.Context, c *resp.Client) (Capabilities, error) {
	cmds := [][]string{{"EXEC"}, {"WATCH", fence.GroupKey}, {"UNWATCH"}, {"MULTI"}, {"DISCARD"}, {"INFO", "server"}, {"INFO", "memory"}, {"MODULE", "LIST"}}
	for _, s := range settings {
		cmds = append(cmds, []string{"CONFIG", "GET", s.name})
	}
	cmds = append(cmds, AskSentinels)
	replies, err := c.Pipeline(ctx, cmds...)
	if err != nil {
		return Capabilities{}, err
	}
	caps := capabilitiesOf(resp.ParseInfo(replies[5].Text()))
	caps.readMemory(resp.ParseInfo(replies[6].Text()))
	caps.Modules = modulesOf(replies[7])
	for i, s := range settings {
		if r := replies[8+i]; r.Err() == nil && len(r.Array) == 2 {
			caps.Known = true
			s.read(&caps.Settings, r.Array[1].Text())
		}
	}
	caps.Sentinels = ReadSentinels(replies[len(cmds)-1])
	for i, cmd := range cmds[:5] {
		if key, denied := forbidden(replies[i]); denied {
			caps.Denied = append(caps.Denied, Denied{Use: UseFailover, Command: aclName(cmd), Key: key})
		}
	}
	if replies[3].Err() != nil || replies[4].Err() != nil {
		return caps, nil
	}
	denied, err := queryDenied(ctx, c)
	caps.Denied = append(caps.Denied, denied...)
	return caps, err
}

// queryDenied finds the forbidden commands without executing any of them. It queues them in a transaction, where the ACL is checked
// immediately, and then discards it. The commands are sent only after MULTI has succeeded.
func queryDenied(ctx context.Context, c *resp.Client) ([]Denied, error) {
	if _, err := c.Do(ctx, "MULTI"); err != nil {
		return nil, err
	}
	cmds := make([][]string, 0, len(needs)+1)
	for _, need := range needs {
		cmds = append(cmds, need.args)
	}
	replies, err := c.Pipeline(ctx, append(cmds, []string{"DISCARD"})...)
	if err != nil {
		return nil, err
	}
	if err := replies[len(needs)].Err(); err != nil {
		return nil, fmt.Errorf("DISCARD: %w", err)
	}
	var all []Denied
	for i, need := range needs {
		if key, denied := forbidden(replies[i]); denied {
			all = append(all, Denied{Use: need.use, Command: aclName(need.args), Key: key})
		}
	}
	return all, nil
}

// aclName returns a command's name as it appears in ACL rules.
func aclName(args []string) string {
	switch args[0] {
	case "CLIENT", "CONFIG", "ACL", "MEMORY":
		return strings.ToLower(args[0] + "|" + args[1])
	}
	return strings.ToLower(args[0])
}

// forbidden reports whether a reply is an ACL error, and whether the error concerns only the keys.
func forbidden(r resp.Reply) (key, denied bool) {
	se := (*resp.ServerError)(nil)
	if !errors.As(r.Err(), &se) || se.Code != "NOPERM" && !strings.Contains(se.Text, "NOPERM") { // EXEC wraps NOPERM in another error code
		return false, false
	}
	return strings.Contains(se.Text, " key"), true
}

// Lacks returns the ACL rules that are missing for a feature, or "" if none are.
func (c Capabilities) Lacks(use Use) string {
	var commands []string
	keys := ""
	for _, d := range c.Denied {
		switch {
		case d.Use != use:
		case d.Key:
			keys = "~*"
		default:
			commands = append(commands, "+"+d.Command)
		}
	}
	if keys != "" {
		commands = append(commands, keys)
	}
	return strings.Join(commands, " ")
}

// capabilitiesOf parses the product, version, port and config file from INFO.
func capabilitiesOf(info resp.Info) Capabilities {
	c := Capabilities{Product: "redis", Version: info["redis_version"], Port: int(info.Int("tcp_port"))}
	if file, ok := info["config_file"]; ok {
		c.NoConfigFile = file == ""
	}
	for _, product := range []string{"valkey", "dragonfly", "kvrocks"} {
		if v := info[product+"_version"]; v != "" {
			c.Product, c.ProductVersion = product, v
		}
	}
	return c
}

func modulesOf(list resp.Reply) []string {
	var names []string
	for _, module := range list.Array {
		if name, ok := Fields(module)["name"]; ok {
			names = append(names, name.Text())
		}
	}
	slices.Sort(names)
	return names
}

// AtLeast reports whether the server is compatible with the given Redis version or a later one.
func (c Capabilities) AtLeast(major, minor int) bool {
	v, _ := ParseVersion(c.Version)
	return !v.Less(Version{Major: major, Minor: minor})
}

// VersionText formats the version for display, such as "7.0.15" or "valkey 8.0.1 (redis 7.2.4)".
func (c Capabilities) VersionText() string {
	if c.ProductVersion == "" {
		return c.Version
	}
	return c.Product + " " + c.ProductVersion + " (redis " + c.Version + ")"
}

// OlderThan reports whether c belongs to an older release series than other, and so may be unable to load its data.
func (c Capabilities) OlderThan(other Capabilities) bool {
	own, theirs := c.Version, other.Version
	if c.Product == other.Product && c.ProductVersion != "" {
		own, theirs = c.ProductVersion, other.ProductVersion
	}
	v, _ := ParseVersion(own)
	w, _ := ParseVersion(theirs)
	return v.OlderSeries(w)
}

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

// Capabilities is what a server can do, how it is set, and what it allows this cluster's user. It is asked for when a
// server is attached, and again when it has restarted. What a server does not tell is zero.
type Capabilities struct {
	// Product is "redis", or the first part of another server's own version field ("valkey" for valkey_version).
	Product string
	// Version is redis_version, the version that the server is compatible with. Valkey always says 7.2.4 there, and has
	// its own version in ProductVersion.
	Version, ProductVersion string
	// Port is the one that it listens on itself.
	Port int
	// NoConfigFile says that it was started without one, so CONFIG REWRITE fails.
	NoConfigFile bool
	// Modules are the names of its modules, sorted.
	Modules []string
	Settings
	// Sentinels is how many Sentinels watch it.
	Sentinels int
	// Denied is what its ACL forbids this cluster's user, of all that the cluster may need.
	Denied []Denied
}

// Settings are those of its redis.conf that matter to the cluster.
type Settings struct {
	// Known says that it lets us ask with CONFIG GET. MaxMemory and Policy are known in any case.
	Known bool
	// MaxMemory is in bytes, 0 for no limit. Policy is what happens at the limit.
	MaxMemory int64
	Policy    string
	Databases int
	Durable   Durable
	// MinReplicas is how many replicas a master needs to take writes.
	MinReplicas int
	// Backlog is how much of the history a master keeps for replicas, in bytes.
	Backlog int64
	// MaxBulk is the longest value that it takes, and OutputLimit how many bytes of replies may wait on a connection; 0
	// for no limit.
	MaxBulk, OutputLimit int64
	// AnnounceIP and AnnouncePort are what a replica tells its master of itself, if they are set.
	AnnounceIP   string
	AnnouncePort int
	// HidesStale says that a replica refuses most commands while it has no link to its master.
	HidesStale bool
	// Notifies says that it tells clients about writes.
	Notifies bool
	// Syncs says that an append-only file, if there is one, is on the disk a second later.
	Syncs bool
}

// Durable says whether a server keeps its data on its disk.
type Durable uint8

const (
	// DurableUnknown: it does not let us ask.
	DurableUnknown Durable = iota
	// DurableNo: it starts empty after it has ended.
	DurableNo
	// DurableYes: it writes a log or snapshots.
	DurableYes
)

// Evicts says whether a server deletes keys that do not expire when it is full.
func (s Settings) Evicts() bool { return s.MaxMemory > 0 && strings.HasPrefix(s.Policy, "allkeys-") }

// settings says how each value of CONFIG GET is read.
var settings = []struct {
	name string
	read func(s *Settings, value string)
}{
	{"databases", func(s *Settings, value string) { s.Databases, _ = strconv.Atoi(value) }},
	{"save", func(s *Settings, value string) { s.keeps(value != "") }},
	{"appendonly", func(s *Settings, value string) { s.keeps(value == "yes") }},
	{"min-replicas-to-write", func(s *Settings, value string) { s.MinReplicas, _ = strconv.Atoi(value) }},
	{"repl-backlog-size", func(s *Settings, value string) { s.Backlog = size(value) }},
	{"proto-max-bulk-len", func(s *Settings, value string) { s.MaxBulk = size(value) }},
	{"replica-announce-ip", func(s *Settings, value string) { s.AnnounceIP = value }},
	{"replica-announce-port", func(s *Settings, value string) { s.AnnouncePort, _ = strconv.Atoi(value) }},
	{"replica-serve-stale-data", func(s *Settings, value string) { s.HidesStale = value == "no" }},
	{"notify-keyspace-events", func(s *Settings, value string) { s.Notifies = value != "" }},
	{"appendfsync", func(s *Settings, value string) { s.Syncs = value != "no" }},
	// Such as "normal 0 0 0 slave 268435456 67108864 60 ...": the hard limit, the soft one, and its seconds.
	{"client-output-buffer-limit", func(s *Settings, value string) {
		words := strings.Fields(value)
		if at := slices.Index(words, "normal"); at >= 0 && at+2 < len(words) {
			s.OutputLimit = size(words[at+1])
			if soft := size(words[at+2]); soft > 0 && (s.OutputLimit == 0 || soft < s.OutputLimit) {
				s.OutputLimit = soft
			}
		}
	}},
}

// readMemory reads what INFO memory says of the limit.
func (s *Settings) readMemory(info resp.Info) {
	s.MaxMemory, s.Policy = info.Int("maxmemory"), info["maxmemory_policy"]
}

func size(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

func (s *Settings) keeps(yes bool) {
	if yes {
		s.Durable = DurableYes
	} else if s.Durable == DurableUnknown {
		s.Durable = DurableNo
	}
}

// Use is what the cluster needs a command for.
type Use string

const (
	UseFailover Use = "failover"
	// UseConfig: a server's role is kept over a restart, and its limits are set as those of the master that it replaces.
	UseConfig Use = "configuration"
	UseMove   Use = "moving slots"
	// UseFollow: clients go on writing keys while these are copied.
	UseFollow Use = "moving slots while clients write"
	UseGuard  Use = "restart-guard"
)

// Denied is a command that the server's ACL forbids.
type Denied struct {
	Use Use
	// Command is its name, with that of the subcommand if there is one. Key says that only the cluster's own keys are
	// forbidden.
	Command string
	Key     bool
}

// UserRule is the rule for a user that may do all that the cluster needs.
const UserRule = "ACL SETUSER codis on >PASSWORD ~* &* +@all"

// needs are the commands that servers may forbid. GroupKey stands for all of the cluster's own keys.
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
	{UseFollow, []string{"PSYNC", "?", "-1"}}, // from Redis 7 on it is refused in a transaction, whatever the ACL says
}

// AskCapabilities asks a server on an open connection. After an error the connection must be closed.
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
			caps.Denied = append(caps.Denied, Denied{Use: UseFailover, Command: nameOf(cmd), Key: key})
		}
	}
	if replies[3].Err() != nil || replies[4].Err() != nil {
		return caps, nil
	}
	denied, err := askDenied(ctx, c)
	caps.Denied = append(caps.Denied, denied...)
	return caps, err
}

// askDenied finds out what the server forbids, without doing any of it: it is all queued in a transaction, where the ACL
// is applied at once, and then discarded. The commands are sent only when the transaction has begun for certain.
func askDenied(ctx context.Context, c *resp.Client) ([]Denied, error) {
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
			all = append(all, Denied{Use: need.use, Command: nameOf(need.args), Key: key})
		}
	}
	return all, nil
}

// nameOf returns a command's name as ACL rules have it.
func nameOf(args []string) string {
	switch args[0] {
	case "CLIENT", "CONFIG", "ACL", "MEMORY":
		return strings.ToLower(args[0] + "|" + args[1])
	}
	return strings.ToLower(args[0])
}

// forbidden says whether a reply is that of the ACL, and whether it is only about the keys.
func forbidden(r resp.Reply) (key, denied bool) {
	se := (*resp.ServerError)(nil)
	if !errors.As(r.Err(), &se) || se.Code != "NOPERM" && !strings.Contains(se.Text, "NOPERM") { // EXEC says it in other words
		return false, false
	}
	return strings.Contains(se.Text, " key"), true
}

// Lacks says in words for people which rights are missing for a use; empty when there are none.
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

// capabilitiesOf reads what INFO says of the version.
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
		for i := 0; i+1 < len(module.Array); i += 2 {
			if module.Array[i].Text() == "name" {
				names = append(names, module.Array[i+1].Text())
			}
		}
	}
	slices.Sort(names)
	return names
}

// AtLeast says whether a server has what came with a version of Redis.
func (c Capabilities) AtLeast(major, minor int) bool {
	v, _ := ParseVersion(c.Version)
	return !v.Less(Version{Major: major, Minor: minor})
}

// VersionText is the version for people: "7.0.15", "valkey 8.0.1 (redis 7.2.4)".
func (c Capabilities) VersionText() string {
	if c.ProductVersion == "" {
		return c.Version
	}
	return c.Product + " " + c.ProductVersion + " (redis " + c.Version + ")"
}

// OlderThan reports whether a server is of an older release series than another one, and so may not read its data.
func (c Capabilities) OlderThan(other Capabilities) bool {
	own, theirs := c.Version, other.Version
	if c.Product == other.Product && c.ProductVersion != "" {
		own, theirs = c.ProductVersion, other.ProductVersion
	}
	v, _ := ParseVersion(own)
	w, _ := ParseVersion(theirs)
	return v.OlderSeries(w)
}

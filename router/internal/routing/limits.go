package routing

import (
	"math"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/memory"
)

// renameFormat is the first storage format in which every node can settle the renames of another.
const renameFormat topology.Format = 11

// Limits are the settings that the data plane reads, parsed once per table.
type Limits struct {
	Flush, DumpRestore bool
	// SplitTransactions is set for transactions split, and SplitBatches also for transactions batch.
	SplitTransactions, SplitBatches bool
	// SplitTransfers is set if RENAME and COPY between IDs need no rule.
	SplitTransfers bool
	// ConfineScripts is set for script-keys deny, CheckScripts for check, and SampleScripts for both warn and check.
	SampleScripts, ConfineScripts, CheckScripts bool
	// AutoRules is set for colocate auto.
	AutoRules bool
	// CloseOnLoss is set if clients are disconnected when their server fails.
	CloseOnLoss              bool
	DedicatedConns           int
	TrackedKeys              int
	HotKeyCache              int
	HotKeyReads              int
	BlockedKeys              int
	QueuedCommands           int
	MaxChannels, MaxPatterns int
	SubscriberOutput         int64
	BackendTimeout           time.Duration
	DialTimeout              time.Duration
	DrainDelay               time.Duration
	BusyAfter                time.Duration
	DurableReplicas          int
	DurableStrict            bool
	DurableTimeout           time.Duration
	HoldDeadline, Lease      time.Duration
	HoldRequests             int
	HoldBytes                int64
	QuorumLoss               QuorumLoss
	MaxClients               int
	IdleTimeout              time.Duration
	KeepAlive                time.Duration
	MaxBulk, MaxInline       int
	MaxArgs                  int
	QueryBuffer              int64
	OutputBuffer             int64
	NodeMemory               int64
	// SlowerThan is the slow log threshold in nanoseconds, or NoSlowLog if the log is disabled.
	SlowerThan int64
	SlowLogLen int
	// Events is the value of notify-keyspace-events.
	Events string
	// UserRequests and UserConnections hold the limits by user name.
	UserRequests, UserConnections map[string]int
}

func newLimits(state *topology.State) Limits {
	s, transactions, scriptKeys := state.Settings, state.Setting("transactions"), state.Setting("script-keys")
	return Limits{
		Flush:             s.Bool("flush-commands"),
		DumpRestore:       s.Bool("dump-restore"),
		SplitTransactions: transactions == "split",
		SplitBatches:      transactions != "one-slot",
		SplitTransfers:    transactions != "one-slot" && state.Format >= renameFormat,
		SampleScripts:     scriptKeys == "warn" || scriptKeys == "check",
		ConfineScripts:    scriptKeys == "deny",
		CheckScripts:      scriptKeys == "check",
		AutoRules:         state.AutoRules(),
		CloseOnLoss:       s.Text("server-loss") == "close",
		DedicatedConns:    s.Int("private-connections"),
		TrackedKeys:       s.Int("tracking-max-keys"),
		HotKeyCache:       int(s.Bytes("hot-key-cache")),
		HotKeyReads:       s.Int("hot-key-reads"),
		BlockedKeys:       s.Int("blocked-max-keys"),
		QueuedCommands:    s.Int("transaction-max-commands"),
		MaxChannels:       s.Int("pubsub-max-channels"),
		MaxPatterns:       s.Int("pubsub-max-patterns"),
		SubscriberOutput:  s.Bytes("pubsub-output-limit"),
		BackendTimeout:    s.Duration("backend-timeout"),
		DialTimeout:       s.Duration("backend-dial-timeout"),
		DrainDelay:        s.Duration("drain-delay"),
		BusyAfter:         s.Duration("busy-after"),

		DurableReplicas: s.Int("durability-replicas"),
		DurableStrict:   s.Bool("durability-strict"),
		DurableTimeout:  s.Duration("durability-timeout"),

		HoldDeadline: s.Duration("hold-deadline"), Lease: s.Duration("lease"),
		HoldRequests: s.Int("hold-max-requests"),
		HoldBytes:    s.Bytes("hold-max-bytes"),
		QuorumLoss:   parseQuorumLoss(s.Text("on-quorum-loss")),
		MaxClients:   s.Int("maxclients"),
		IdleTimeout:  s.Duration("timeout"),
		KeepAlive:    s.Duration("tcp-keepalive"),
		MaxBulk:      int(s.Bytes("proto-max-bulk-len")),
		MaxInline:    int(s.Bytes("proto-inline-max-size")),
		MaxArgs:      s.Int("max-args"),
		QueryBuffer:  s.Bytes("client-query-buffer-limit"),
		OutputBuffer: s.Bytes("client-output-buffer-limit"),
		NodeMemory:   budgetOf(s.Bytes("node-memory-limit"), memory.Available()),
		SlowerThan:   slowerThan(s.Duration("slowlog-log-slower-than")),
		SlowLogLen:   s.Int("slowlog-max-len"),
		Events:       s.Text(EventsParameter),

		UserRequests:    s.PerUser("user-max-requests"),
		UserConnections: s.PerUser("user-max-connections"),
	}
}

// slowerThan converts the setting slowlog-log-slower-than, where 0 means off.
func slowerThan(d time.Duration) int64 {
	if d == 0 {
		return NoSlowLog
	}
	return int64(d)
}

// QuorumLoss selects what a node does when its lease has expired (on-quorum-loss).
type QuorumLoss uint8

const (
	QuorumLossStop  QuorumLoss = iota // reject all data commands
	QuorumLossReads                   // serve read-only commands, whose replies may be stale
	QuorumLossServe                   // keep serving; an unreachable node then blocks migrations and failovers
)

func parseQuorumLoss(text string) QuorumLoss {
	switch text {
	case "reads":
		return QuorumLossReads
	case "serve":
		return QuorumLossServe
	default:
		return QuorumLossStop
	}
}

// ReadFrom selects the servers of a group that serve read-only commands.
type ReadFrom uint8

const (
	ReadDefault ReadFrom = iota // the session uses the cluster's setting
	ReadMaster
	ReadReplica
	ReadNearest
)

func parseReadFrom(text string) ReadFrom {
	switch text {
	case "replica":
		return ReadReplica
	case "nearest":
		return ReadNearest
	default:
		return ReadMaster
	}
}

// budgetOf returns the memory budget for a value of node-memory-limit. It is a fraction of the available memory, because garbage
// can double the usage and the rest of the process needs memory too.
func budgetOf(setting, available int64) int64 {
	if setting == 0 {
		return available / 4
	}
	return min(setting, available/3)
}

const (
	// NoSlowLog is a slow log threshold that no request reaches.
	NoSlowLog = math.MaxInt64
	// EventsParameter names both the cluster setting and the Redis parameter.
	EventsParameter = "notify-keyspace-events"
)

// DisabledError returns the error reply for a command that a setting has disabled, or "".
func (l *Limits) DisabledError(cmd *command.Command) string {
	switch {
	case cmd.Flags.Has(command.FlagDumpRestore) && !l.DumpRestore:
		return "-ERR DUMP and RESTORE are disabled, enable them with CODIS.CONFIG SET dump-restore yes\r\n"
	case cmd.Flags.Has(command.FlagFlush) && !l.Flush:
		return "-ERR FLUSHDB and FLUSHALL are disabled, enable them with CODIS.CONFIG SET flush-commands yes\r\n"
	}
	return ""
}

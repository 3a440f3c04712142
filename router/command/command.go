// Package command holds the command table, with one row per Redis command: its arity, flags, key positions and routing policy. It
// also looks up commands by name, extracts keys and builds the replies to COMMAND. The facts are generated from a real server's
// replies, and the policies are handwritten (see DESIGN.md). The package does no I/O and is immutable after initialization, so it
// is safe for concurrent use. The router uses it for every request, and migrate/failover uses it to identify writes.
package command

import (
	"math/bits"

	"codis/router/resp"
)

// Policy selects how the proxy handles a command. The zero value refuses, so that an unclassified command is never forwarded.
type Policy uint8

const (
	// PolicyRefuse replies with the error in Command.Text.
	PolicyRefuse Policy = iota
	// PolicyRoute forwards the request to the group that owns its keys' slot. A request without keys, possible with
	// FlagNoMandatoryKeys, is treated as PolicyAny.
	PolicyRoute
	// PolicySplit splits the request by the groups of its keys, and merges the replies according to Command.Join.
	PolicySplit
	// PolicyBroadcast sends the request to every master, and merges the replies according to Command.Join.
	PolicyBroadcast
	// PolicyAny sends the request to any one master, since all give the same reply.
	PolicyAny
	// PolicyLocal is handled by the proxy itself; see Command.Local.
	PolicyLocal
	// PolicyBlock blocks until one of the request's keys has an element.
	PolicyBlock
	// PolicyScan iterates over the masters across successive calls.
	PolicyScan
	// PolicyPublish forwards the request to the master of its channel's slot.
	PolicyPublish
	// PolicyExec and PolicyWatch handle EXEC and WATCH.
	PolicyExec
	PolicyWatch
	// PolicyWait queries the masters that the client has written to.
	PolicyWait
)

var policyNames = [...]string{"refuse", "route", "split", "broadcast", "any", "local", "block", "scan", "publish", "exec", "watch", "wait"}

func (p Policy) String() string { return nameOf(policyNames[:], int(p)) }

// Join selects how the replies of a split or broadcast command are merged. If any part fails, its error is the merged reply.
type Join uint8

const (
	// JoinNone is for commands that are not split or broadcast.
	JoinNone Join = iota
	// JoinArray returns one array element per key, in request order (MGET).
	JoinArray
	// JoinOK returns +OK if every part succeeded (MSET, FLUSHALL).
	JoinOK
	// JoinSum sums integer replies (DEL).
	JoinSum
	// JoinCount sums the first half of the replies and subtracts the second half (DBSIZE minus the cluster's reserved keys).
	JoinCount
	// JoinSame requires identical replies, and returns one of them (SCRIPT LOAD).
	JoinSame
	// JoinMin returns the element-wise minimum of integer arrays (SCRIPT EXISTS).
	JoinMin
)

var joinNames = [...]string{"-", "array", "ok", "sum", "count", "same", "min"}

func (j Join) String() string { return nameOf(joinNames[:], int(j)) }

// Command is one row of the table. Rows are immutable, so callers may keep pointers to them.
type Command struct {
	// Name is in lower case. A subcommand is named "container|sub", as in Redis.
	Name string
	// ID is in the range 1 to MaxID, for indexing per-command arrays.
	ID uint16
	// Arity is the number of arguments, including the command and subcommand names. A negative value means at least -Arity.
	Arity  int
	Flags  Flags
	Policy Policy
	Join   Join
	Local  Local
	Family Family

	// Key is the index of the command's key if it always has exactly one at a fixed position, which CheckArity then guarantees to
	// exist. Otherwise Key is 0, and AppendKeys finds the keys.
	Key int
	// First, Last and Step are the legacy key range in the reply to COMMAND. A negative Last counts from the end. The range misses
	// some keys of some commands, so use AppendKeys for routing.
	First, Last, Step int

	// Text is the error message for PolicyRefuse ("ERR ..."), without the leading '-' and CRLF.
	Text string
	// Subs holds a container's subcommands, sorted by name.
	Subs []*Command

	specs   []keySpec
	grammar grammar
	extract extractor
	numkeys numkeysErrors
	check   checker
	info    *info
}

// MaxID is the largest possible Command.ID.
const MaxID = 1023

// CheckArity reports whether the command accepts n arguments, including its name. If not, AppendArityError builds the reply.
func (c *Command) CheckArity(n int) bool {
	if c.Arity >= 0 {
		return n == c.Arity
	}
	return n >= -c.Arity
}

// Resolve returns the row for a request: the subcommand's row if c is a container, and otherwise c. It returns nil for an unknown
// subcommand; see AppendUnknown. A container's name alone resolves to the container, which fails CheckArity except for COMMAND.
func (c *Command) Resolve(args [][]byte) *Command {
	if c.Subs == nil || len(args) < 2 {
		return c
	}
	for _, sub := range c.Subs {
		if equalFold(args[1], sub.Name[len(c.Name)+1:]) {
			return sub
		}
	}
	return nil
}

// Supported reports whether the proxy serves the command in any form. COMMAND lists only supported commands.
func (c *Command) Supported() bool {
	return c.Policy != PolicyRefuse
}

// InTransactions reports whether the command is allowed between MULTI and EXEC.
func (c *Command) InTransactions() bool {
	switch c.Policy {
	case PolicyRoute, PolicySplit, PolicyAny, PolicyPublish, PolicyBlock: // servers do not block in a transaction
		return true
	}
	return c.Flags.Has(FlagQueued)
}

func nameOf(names []string, i int) string {
	if i < len(names) {
		return names[i]
	}
	return "invalid"
}

// Flags is a set of command properties. The low bits are the server's flags, in the order of its reply to COMMAND. FlagDumpRestore
// and higher bits are internal to the proxy.
type Flags uint64

// Flags reported by the server.
const (
	FlagWrite Flags = 1 << iota
	FlagReadonly
	FlagDenyOOM
	FlagModule
	FlagAdmin
	FlagPubSub
	FlagNoScript
	FlagBlocking
	FlagLoading
	FlagStale
	FlagSkipMonitor
	FlagSkipSlowlog
	FlagAsking
	FlagFast
	FlagNoAuth
	FlagMayReplicate
	// FlagNoMandatoryKeys marks commands that may have no keys, such as EVAL with numkeys 0.
	FlagNoMandatoryKeys
	FlagProtected
	FlagNoAsyncLoading
	FlagNoMulti
	FlagAllowBusy
	FlagMovableKeys
)

// Flags internal to the proxy.
const (
	// FlagDumpRestore marks commands that require the setting dump-restore.
	FlagDumpRestore Flags = 1 << (iota + 40)
	// FlagFlush marks commands that require the setting flush-commands.
	FlagFlush
	// FlagCheck marks commands whose arguments must be validated with Check. Callers can skip the call for other commands.
	FlagCheck
	// FlagTakes marks commands that remove or claim data, so that their reply may be its only copy.
	FlagTakes
	// FlagMaster marks reads that must be served by a master, regardless of read-from.
	FlagMaster
	// FlagCursor marks HSCAN, SSCAN and ZSCAN, whose cursors are valid for only one server process.
	FlagCursor
	// FlagScript marks commands that run a script by its SHA1.
	FlagScript
	// FlagMayBlock marks commands that block if given the BLOCK option.
	FlagMayBlock
	// FlagScriptText marks commands that carry the source of a script.
	FlagScriptText
	// FlagActsInMulti marks commands that run immediately after MULTI instead of being queued.
	FlagActsInMulti
	// FlagWhileSubscribed marks commands that a subscribed RESP2 client may send.
	FlagWhileSubscribed
	// FlagQueued marks local commands that are forwarded to the server inside a transaction.
	FlagQueued
	// FlagKeyOnly marks reads whose reply depends only on their single key, and not on randomness, time or the server.
	FlagKeyOnly
	// FlagLearned marks commands that were learned from a server; see Catalog.
	FlagLearned
	// FlagWholeDatabase marks commands that may use any key of the database, such as FT.SEARCH.
	FlagWholeDatabase
	// FlagFixedText marks commands whose errors and status replies never quote an argument.
	FlagFixedText
	// FlagReturnsData marks writes without FlagTakes whose reply can contain stored values.
	FlagReturnsData
)

// serverFlagNames lists the names of the server's flags in bit order.
var serverFlagNames = [...]string{
	"write", "readonly", "denyoom", "module", "admin", "pubsub", "noscript",
	"blocking", "loading", "stale", "skip_monitor", "skip_slowlog", "asking",
	"fast", "no_auth", "may_replicate", "no_mandatory_keys", "protected",
	"no_async_loading", "no_multi", "allow_busy", "movablekeys",
}

const serverFlags = Flags(1<<len(serverFlagNames) - 1)

// Has reports whether all flags of want are set.
func (f Flags) Has(want Flags) bool { return f&want == want }

// appendNames appends the names of the set bits, in bit order, as a RESP set of simple strings.
func appendNames(dst []byte, names []string, set uint64) []byte {
	dst = resp.AppendSet(dst, bits.OnesCount64(set))
	for ; set != 0; set &= set - 1 {
		dst = resp.AppendSimple(dst, names[bits.TrailingZeros64(set)])
	}
	return dst
}

// Family is a group of commands, used as a metric label. Labelling by command name would create too many series, and would let
// clients create more.
type Family uint8

const (
	FamilyOther Family = iota
	FamilyString
	FamilyBitmap
	FamilyHash
	FamilyList
	FamilySet
	FamilySortedSet
	FamilyStream
	FamilyGeo
	FamilyHyperLogLog
	FamilyVector
	FamilyGeneric
	FamilyScripting
	FamilyPubSub
	FamilyTransactions
	FamilyConnection
	FamilyServer
	FamilyCluster
	FamilyCodis

	// NumFamilies is the size of an array that is indexed by Family.
	NumFamilies = int(FamilyCodis) + 1
)

// familyNames lists the group names of COMMAND DOCS, indexed by Family.
var familyNames = [...]string{
	"other", "string", "bitmap", "hash", "list", "set", "sorted-set", "stream",
	"geo", "hyperloglog", "vector_set", "generic", "scripting", "pubsub",
	"transactions", "connection", "server", "cluster", "codis",
}

func (f Family) String() string { return nameOf(familyNames[:], int(f)) }

// familyOf returns the family of a group name, or FamilyOther if it is unknown.
func familyOf(group string) Family {
	for i, name := range familyNames {
		if name == group {
			return Family(i)
		}
	}
	return FamilyOther
}

// Local identifies the handler of a command that the proxy serves itself.
type Local uint8

const (
	LocalNone Local = iota
	// LocalHelp is a container's HELP subcommand, served by AppendHelp.
	LocalHelp
	// LocalCommand is COMMAND and its subcommands, served by AppendCommandReply.
	LocalCommand
	LocalPing
	LocalEcho
	LocalQuit
	LocalTime
	LocalReset
	LocalInfo
	// LocalRole reports a master without replicas, because the proxy accepts writes. CODIS.GROUPS shows the servers' roles.
	LocalRole
	// LocalSubscribe and LocalUnsubscribe each cover the channel, pattern and shard variants.
	LocalSubscribe
	LocalUnsubscribe
	LocalPubSubChannels
	LocalPubSubNumSub
	LocalPubSubNumPat
	LocalPubSubShardChannels
	LocalPubSubShardNumSub
	LocalKeys
	LocalRandomKey
	LocalKillScript
	// LocalUsers covers ACL SETUSER, DELUSER, GETUSER, LIST and USERS.
	LocalUsers
	LocalCategories
	// LocalEmptyArray and LocalEmptyMap return empty replies to tools that request server-only data.
	LocalEmptyArray
	LocalEmptyMap
	LocalModules
	LocalMonitor
	LocalWhoAmI
	LocalMulti
	LocalDiscard
	LocalUnwatch
	LocalSelect
	LocalAuth
	LocalHello
	LocalReadonly
	LocalReadwrite
	LocalConfigGet
	// LocalConfigSet supports only notify-keyspace-events, which applications set.
	LocalConfigSet
	LocalClientID
	LocalClientGetName
	LocalClientSetName
	LocalClientSetInfo
	LocalClientInfo
	LocalClientList
	LocalClientKill
	LocalClientReply
	LocalClientUnblock
	LocalClientNoEvict
	LocalClientNoTouch
	LocalClientTracking
	LocalClientTrackingInfo
	LocalClientCaching
	LocalClientGetRedir
	LocalSlowLogGet
	LocalSlowLogLen
	LocalSlowLogReset
	// Commands specific to Codis 3, which Redis does not have.
	LocalSlotsHashKey
	LocalSlotsInfo
	LocalSlotsScan
	LocalSlotsMapping

	numLocals = int(LocalSlotsMapping) + 1
)

var localNames = [numLocals]string{
	"-", "help", "command", "ping", "echo", "quit", "time", "reset", "info", "role",
	"subscribe", "unsubscribe", "pubsub-channels", "pubsub-numsub", "pubsub-numpat", "pubsub-shardchannels", "pubsub-shardnumsub",
	"keys", "randomkey", "kill-script", "users", "categories", "empty-array", "empty-map", "modules", "monitor", "whoami", "multi", "discard", "unwatch", "select", "auth", "hello", "readonly", "readwrite", "config-get", "config-set",
	"client-id", "client-getname", "client-setname", "client-setinfo", "client-info",
	"client-list", "client-kill", "client-reply", "client-unblock", "client-no-evict", "client-no-touch",
	"client-tracking", "client-trackinginfo", "client-caching", "client-getredir",
	"slowlog-get", "slowlog-len", "slowlog-reset",
	"slotshashkey", "slotsinfo", "slotsscan", "slotsmapping",
}

func (l Local) String() string { return nameOf(localNames[:], int(l)) }

// checker validates the arguments of a request.
type checker func(c *Command, args [][]byte, slotOf func(key []byte) int) error

// Check rejects requests that the proxy cannot serve because of their arguments, such as SORT with patterns that may name keys in
// other slots. The error's text is the reply for the client. Only commands with FlagCheck can fail. slotOf maps a key to its slot.
// Check does not panic on any arguments.
func (c *Command) Check(args [][]byte, slotOf func(key []byte) int) error {
	if c.check == nil {
		return nil
	}
	return c.check(c, args, slotOf)
}

//go:generate go run ./gen

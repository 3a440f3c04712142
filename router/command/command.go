// Package command holds the table of commands: one row for each command with all that the
// proxy knows of it (arity, flags, where the keys are, what to do with it), the lookup of
// a row by name, the extraction of keys, and the replies of COMMAND. The facts are
// generated from the replies of a real server; the policy is written by hand (see
// DESIGN.md). The package does no I/O, starts no goroutine and changes nothing after
// start-up, so every event loop may call every function. The router uses it for each
// request. Package migrate/failover uses it to find out which commands write.
package command

import (
	"math/bits"

	"codis/router/resp"
)

// Policy says what the proxy does with a command. The zero value refuses, so that a row
// without a decision is never forwarded.
type Policy uint8

const (
	// PolicyRefuse is answered with Command.Text.
	PolicyRefuse Policy = iota
	// PolicyRoute goes whole to the group of its keys' slot. A command with
	// FlagNoMandatoryKeys may have no key (EVAL with numkeys 0): such a
	// request is treated as PolicyAny.
	PolicyRoute
	// PolicySplit is divided over the groups of its keys, and its replies are
	// joined in request order by Command.Join.
	PolicySplit
	// PolicyBroadcast goes to the master of every group, joined by Command.Join.
	PolicyBroadcast
	// PolicyAny goes to any one master: all of them give the same answer.
	PolicyAny
	// PolicyLocal is answered by the proxy itself, see Command.Local.
	PolicyLocal
	// PolicyBlock waits for an element of one of its keys.
	PolicyBlock
	// PolicyScan goes over the masters, one call after another.
	PolicyScan
	// PolicyPublish goes to the master of its channel's slot.
	PolicyPublish
	// PolicyExec and PolicyWatch are EXEC and WATCH.
	PolicyExec
	PolicyWatch
	// PolicyWait asks the masters that the client has written to.
	PolicyWait
)

var policyNames = [...]string{"refuse", "route", "split", "broadcast", "any", "local", "block", "scan", "publish", "exec", "watch", "wait"}

func (p Policy) String() string { return nameOf(policyNames[:], int(p)) }

// Join says how the replies of a split or broadcast command become one.
// An error reply of any part is the reply of the whole, whatever the Join.
type Join uint8

const (
	// JoinNone is for commands that have one reply.
	JoinNone Join = iota
	// JoinArray puts one array element per key in request order (MGET).
	JoinArray
	// JoinOK answers +OK when every part did (MSET, FLUSHALL).
	JoinOK
	// JoinSum adds integers (DEL).
	JoinSum
	// JoinCount adds the integers of the first half of the parts, less those of the second
	// (DBSIZE, less the keys that the cluster itself keeps).
	JoinCount
	// JoinSame answers with the reply that all parts have in common (SCRIPT LOAD).
	JoinSame
	// JoinMin is the element-wise minimum of arrays of integers (SCRIPT EXISTS).
	JoinMin
)

var joinNames = [...]string{"-", "array", "ok", "sum", "count", "same", "min"}

func (j Join) String() string { return nameOf(joinNames[:], int(j)) }

// Command is one row of the table. Rows are immutable and live as long as the
// process: callers keep pointers to them.
type Command struct {
	// Name is lower case; a sub-command is "container|sub", as in Redis.
	Name string
	// ID is from 1 to MaxID, for arrays that are indexed by command.
	ID uint16
	// Arity counts the arguments with the name: exact when positive, at
	// least -Arity when negative. Sub-commands count the container's name too.
	Arity  int
	Flags  Flags
	Policy Policy
	Join   Join
	Local  Local
	Family Family

	// Key is the index of the command's key, if it always has exactly one, at a fixed
	// place. Else it is 0, and AppendKeys finds the keys. A request that passes
	// CheckArity has this argument.
	Key int
	// First, Last and Step are the legacy key range of COMMAND's reply. Last counts from
	// the end when negative. The range does not cover all keys of every command; only
	// AppendKeys does.
	First, Last, Step int

	// Text is the error text ("ERR ...", without '-' and CRLF) of PolicyRefuse.
	Text string
	// Subs are the sub-commands of a container, sorted by name.
	Subs []*Command

	specs   []keySpec
	grammar grammar
	extract extractor
	numkeys numkeysErrors
	check   checker
	info    *info
}

// MaxID is the largest Command.ID that there may be.
const MaxID = 1023

// CheckArity reports whether the command takes requests of n arguments, the name
// included. If not, AppendArityError makes the reply.
func (c *Command) CheckArity(n int) bool {
	if c.Arity >= 0 {
		return n == c.Arity
	}
	return n >= -c.Arity
}

// Resolve returns the row that serves args: the sub-command's when c is a
// container, else c itself. It returns nil for an unknown sub-command, to be
// answered with AppendUnknown. A container's name alone gives the container,
// whose CheckArity then fails (or passes, for COMMAND).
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

// Supported reports whether the proxy serves the command in any form. COMMAND
// lists these and no others.
func (c *Command) Supported() bool {
	return c.Policy != PolicyRefuse
}

// InTransactions reports whether the command may stand between MULTI and EXEC.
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

// Flags is a set of properties of a command. The low ones are the server's
// own, in the order in which its COMMAND reply names them; those from
// FlagDumpRestore up are this proxy's and are not shown to clients.
type Flags uint64

// The server's flags.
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
	// FlagNoMandatoryKeys marks the commands that may come without any key
	// (EVAL with numkeys 0).
	FlagNoMandatoryKeys
	FlagProtected
	FlagNoAsyncLoading
	FlagNoMulti
	FlagAllowBusy
	FlagMovableKeys
)

// The proxy's flags.
const (
	// FlagDumpRestore marks what the setting dump-restore switches on.
	FlagDumpRestore Flags = 1 << (iota + 40)
	// FlagFlush marks what the setting flush-commands switches off.
	FlagFlush
	// FlagCheck marks commands whose arguments Check must see: others need
	// not pay for the call.
	FlagCheck
	// FlagTakes marks commands whose reply may be all that is left of what they have taken
	// away, or have marked as taken.
	FlagTakes
	// FlagMaster marks reads that a master has to answer, whatever read-from says.
	FlagMaster
	// FlagCursor marks the scans of one key: their cursor is that of one process.
	FlagCursor
	// FlagScript marks those that run a script by its SHA1.
	FlagScript
	// FlagMayBlock marks those that wait if they have the option BLOCK.
	FlagMayBlock
	// FlagScriptText marks those that bring their script along.
	FlagScriptText
	// FlagActsInMulti marks what acts at once after MULTI, instead of being queued.
	FlagActsInMulti
	// FlagWhileSubscribed marks what a RESP2 client that subscribes may send.
	FlagWhileSubscribed
	// FlagQueued marks local commands that servers answer in a transaction.
	FlagQueued
	// FlagKeyOnly marks reads whose reply depends on their one key alone: not on chance, the time or the server.
	FlagKeyOnly
	// FlagLearned marks rows that a server has reported, see Catalog.
	FlagLearned
	// FlagWholeDatabase marks commands that may use any key of the database, such as FT.SEARCH.
	FlagWholeDatabase
)

// serverFlagNames is in bit order.
var serverFlagNames = [...]string{
	"write", "readonly", "denyoom", "module", "admin", "pubsub", "noscript",
	"blocking", "loading", "stale", "skip_monitor", "skip_slowlog", "asking",
	"fast", "no_auth", "may_replicate", "no_mandatory_keys", "protected",
	"no_async_loading", "no_multi", "allow_busy", "movablekeys",
}

const serverFlags = Flags(1<<len(serverFlagNames) - 1)

// Has reports whether all flags of want are set.
func (f Flags) Has(want Flags) bool { return f&want == want }

// appendNames appends the names of the bits that are set, as a set of
// simple strings in bit order.
func appendNames(dst []byte, names []string, set uint64) []byte {
	dst = resp.AppendSet(dst, bits.OnesCount64(set))
	for ; set != 0; set &= set - 1 {
		dst = resp.AppendSimple(dst, names[bits.TrailingZeros64(set)])
	}
	return dst
}

// Family is a bounded set of labels for metrics: a command's own name would
// make too many series, and a client could make more of them.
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

// familyNames are the server's own group names in COMMAND DOCS, in order.
var familyNames = [...]string{
	"other", "string", "bitmap", "hash", "list", "set", "sorted-set", "stream",
	"geo", "hyperloglog", "vector_set", "generic", "scripting", "pubsub",
	"transactions", "connection", "server", "cluster", "codis",
}

func (f Family) String() string { return nameOf(familyNames[:], int(f)) }

// familyOf returns the family of a group name, FamilyOther for one that is
// not known here.
func familyOf(group string) Family {
	for i, name := range familyNames {
		if name == group {
			return Family(i)
		}
	}
	return FamilyOther
}

// Local names the commands that the proxy answers itself, one value per
// command or sub-command.
type Local uint8

const (
	LocalNone Local = iota
	// LocalHelp is the HELP of a container: AppendHelp answers it.
	LocalHelp
	// LocalCommand is COMMAND with all its sub-commands: AppendCommandReply.
	LocalCommand
	LocalPing
	LocalEcho
	LocalQuit
	LocalTime
	LocalReset
	LocalInfo
	// LocalRole answers as a master without replicas: the proxy takes writes.
	// CODIS.GROUPS shows the roles of the servers.
	LocalRole
	// LocalSubscribe and LocalUnsubscribe have three commands each.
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
	// LocalUsers has ACL SETUSER, DELUSER, GETUSER, LIST and USERS.
	LocalUsers
	LocalCategories
	// LocalEmptyArray and LocalEmptyMap answer tools that ask for what only a server can have.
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
	// LocalConfigSet is for one parameter only, that applications set.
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
	// Codis's own commands, which no server's table has.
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

// checker looks at the arguments of one request.
type checker func(c *Command, args [][]byte, slotOf func(key []byte) int) error

// Check finds requests that the proxy can't serve because of their arguments, which the
// table can't tell: SORT with patterns that may name keys of other slots, XREAD with
// BLOCK. The error is the text for the client. Only commands with FlagCheck have such a
// check; slotOf gives the slot of a key. It never panics, whatever the arguments are.
func (c *Command) Check(args [][]byte, slotOf func(key []byte) int) error {
	if c.check == nil {
		return nil
	}
	return c.check(c, args, slotOf)
}

//go:generate go run ./gen

package command

import (
	"strings"
)

// decisions holds the policy of each command that is not simply routed by its keys. A subcommand without an entry inherits its
// container's.
var decisions = map[string]decision{
	// Split into one request per group.
	"mget":   {policy: PolicySplit, join: JoinArray},
	"mset":   {policy: PolicySplit, join: JoinOK},
	"del":    {policy: PolicySplit, join: JoinSum},
	"unlink": {policy: PolicySplit, join: JoinSum},
	"exists": {policy: PolicySplit, join: JoinSum},
	"touch":  {policy: PolicySplit, join: JoinSum},

	// Broadcast to every master.
	"dbsize":           {policy: PolicyBroadcast, join: JoinCount},
	"flushall":         {policy: PolicyBroadcast, join: JoinOK, flags: FlagFlush},
	"flushdb":          {policy: PolicyBroadcast, join: JoinOK, flags: FlagFlush},
	"script|load":      {policy: PolicyBroadcast, join: JoinSame},
	"script|exists":    {policy: PolicyBroadcast, join: JoinMin},
	"script|flush":     {policy: PolicyBroadcast, join: JoinOK},
	"function|load":    {policy: PolicyBroadcast, join: JoinSame},
	"function|delete":  {policy: PolicyBroadcast, join: JoinOK},
	"function|flush":   {policy: PolicyBroadcast, join: JoinOK},
	"function|restore": {policy: PolicyBroadcast, join: JoinOK},

	// Sent to any master, since all give the same reply.
	"function|list":  {policy: PolicyAny},
	"function|dump":  {policy: PolicyAny},
	"function|stats": {policy: PolicyAny},
	"lolwut":         {policy: PolicyAny},

	// Routed, subject to an argument check or a setting.
	"sort":    {policy: PolicyRoute, check: checkSort},
	"sort_ro": {policy: PolicyRoute, check: checkSort},
	"dump":    {policy: PolicyRoute, flags: FlagDumpRestore},
	"restore": {policy: PolicyRoute, flags: FlagDumpRestore},

	// Served by the proxy.
	"ping":            {policy: PolicyLocal, local: LocalPing, flags: FlagQueued | FlagWhileSubscribed},
	"echo":            {policy: PolicyLocal, local: LocalEcho, flags: FlagQueued},
	"quit":            {policy: PolicyLocal, local: LocalQuit, flags: FlagActsInMulti | FlagWhileSubscribed},
	"time":            {policy: PolicyLocal, local: LocalTime, flags: FlagQueued},
	"reset":           {policy: PolicyLocal, local: LocalReset, flags: FlagActsInMulti | FlagWhileSubscribed},
	"info":            {policy: PolicyLocal, local: LocalInfo},
	"role":            {policy: PolicyLocal, local: LocalRole},
	"select":          {policy: PolicyLocal, local: LocalSelect, flags: FlagQueued},
	"auth":            {policy: PolicyLocal, local: LocalAuth},
	"hello":           {policy: PolicyLocal, local: LocalHello},
	"readonly":        {policy: PolicyLocal, local: LocalReadonly},
	"readwrite":       {policy: PolicyLocal, local: LocalReadwrite},
	"command":         {policy: PolicyLocal, local: LocalCommand},
	"config|get":      {policy: PolicyLocal, local: LocalConfigGet},
	"client|id":       {policy: PolicyLocal, local: LocalClientID},
	"client|getname":  {policy: PolicyLocal, local: LocalClientGetName},
	"client|setname":  {policy: PolicyLocal, local: LocalClientSetName},
	"client|setinfo":  {policy: PolicyLocal, local: LocalClientSetInfo},
	"client|info":     {policy: PolicyLocal, local: LocalClientInfo},
	"client|list":     {policy: PolicyLocal, local: LocalClientList},
	"client|kill":     {policy: PolicyLocal, local: LocalClientKill},
	"client|unblock":  {policy: PolicyLocal, local: LocalClientUnblock},
	"client|reply":    {policy: PolicyLocal, local: LocalClientReply},
	"client|no-evict": {policy: PolicyLocal, local: LocalClientNoEvict},
	"client|no-touch": {policy: PolicyLocal, local: LocalClientNoTouch},
	"slowlog|get":     {policy: PolicyLocal, local: LocalSlowLogGet},
	"slowlog|len":     {policy: PolicyLocal, local: LocalSlowLogLen},
	"slowlog|reset":   {policy: PolicyLocal, local: LocalSlowLogReset},
	"slotshashkey":    {policy: PolicyLocal, local: LocalSlotsHashKey},
	"slotsinfo":       {policy: PolicyLocal, local: LocalSlotsInfo},
	"slotsscan":       {policy: PolicyLocal, local: LocalSlotsScan},
	"slotsmapping":    {policy: PolicyLocal, local: LocalSlotsMapping},

	"blpop": {policy: PolicyBlock}, "brpop": {policy: PolicyBlock}, "blmpop": {policy: PolicyBlock},
	"blmove": {policy: PolicyBlock}, "brpoplpush": {policy: PolicyBlock},
	"bzpopmin": {policy: PolicyBlock}, "bzpopmax": {policy: PolicyBlock}, "bzmpop": {policy: PolicyBlock},

	// Sent by tools when they connect.
	"module|list":       {policy: PolicyLocal, local: LocalModules},
	"latency|latest":    {policy: PolicyLocal, local: LocalEmptyArray},
	"latency|history":   {policy: PolicyLocal, local: LocalEmptyArray},
	"latency|histogram": {policy: PolicyLocal, local: LocalEmptyMap},
	"acl|whoami":        {policy: PolicyLocal, local: LocalWhoAmI},

	// Management of the cluster's users.
	"acl|setuser": {policy: PolicyLocal, local: LocalUsers}, "acl|deluser": {policy: PolicyLocal, local: LocalUsers},
	"acl|getuser": {policy: PolicyLocal, local: LocalUsers}, "acl|list": {policy: PolicyLocal, local: LocalUsers},
	"acl|users": {policy: PolicyLocal, local: LocalUsers}, "acl|cat": {policy: PolicyLocal, local: LocalCategories},

	"multi":   {policy: PolicyLocal, local: LocalMulti, flags: FlagActsInMulti},
	"discard": {policy: PolicyLocal, local: LocalDiscard, flags: FlagActsInMulti},
	"unwatch": {policy: PolicyLocal, local: LocalUnwatch, flags: FlagQueued},
	"exec":    {policy: PolicyExec, flags: FlagActsInMulti | FlagTakes},
	"watch":   {policy: PolicyWatch, flags: FlagActsInMulti},

	"subscribe":            {policy: PolicyLocal, local: LocalSubscribe, flags: FlagWhileSubscribed},
	"psubscribe":           {policy: PolicyLocal, local: LocalSubscribe, flags: FlagWhileSubscribed},
	"ssubscribe":           {policy: PolicyLocal, local: LocalSubscribe, flags: FlagWhileSubscribed},
	"unsubscribe":          {policy: PolicyLocal, local: LocalUnsubscribe, flags: FlagWhileSubscribed},
	"punsubscribe":         {policy: PolicyLocal, local: LocalUnsubscribe, flags: FlagWhileSubscribed},
	"sunsubscribe":         {policy: PolicyLocal, local: LocalUnsubscribe, flags: FlagWhileSubscribed},
	"publish":              {policy: PolicyPublish},
	"spublish":             {policy: PolicyPublish},
	"pubsub":               never("this PUBSUB subcommand", "see PUBSUB HELP for the supported subcommands"),
	"pubsub|channels":      {policy: PolicyLocal, local: LocalPubSubChannels},
	"pubsub|numsub":        {policy: PolicyLocal, local: LocalPubSubNumSub},
	"pubsub|numpat":        {policy: PolicyLocal, local: LocalPubSubNumPat},
	"pubsub|shardchannels": {policy: PolicyLocal, local: LocalPubSubShardChannels},
	"pubsub|shardnumsub":   {policy: PolicyLocal, local: LocalPubSubShardNumSub},

	"monitor": {policy: PolicyLocal, local: LocalMonitor},

	// Commands on the whole keyspace.
	"scan":      {policy: PolicyScan},
	"keys":      {policy: PolicyLocal, local: LocalKeys},
	"randomkey": {policy: PolicyLocal, local: LocalRandomKey},

	"client|tracking":     {policy: PolicyLocal, local: LocalClientTracking},
	"client|trackinginfo": {policy: PolicyLocal, local: LocalClientTrackingInfo},
	"client|caching":      {policy: PolicyLocal, local: LocalClientCaching},
	"client|getredir":     {policy: PolicyLocal, local: LocalClientGetRedir},

	"script|kill":   {policy: PolicyLocal, local: LocalKillScript},
	"function|kill": {policy: PolicyLocal, local: LocalKillScript},

	"wait": {policy: PolicyWait}, "waitaof": {policy: PolicyWait},

	"cluster": {policy: PolicyRefuse, text: noCluster},
	"asking":  {policy: PolicyRefuse, text: noCluster},

	// Defaults for the subcommands that are not listed above.
	"client":   never("this CLIENT subcommand", "see CLIENT HELP for the supported subcommands"),
	"script":   never("this SCRIPT subcommand", "see SCRIPT HELP for the supported subcommands"),
	"function": never("this FUNCTION subcommand", "see FUNCTION HELP for the supported subcommands"),

	"slowlog": never("this SLOWLOG subcommand", "see SLOWLOG HELP for the supported subcommands"),

	"client|pause":   never("CLIENT PAUSE", runOnServer),
	"client|unpause": never("CLIENT UNPAUSE", runOnServer),
	"script|debug":   never("SCRIPT DEBUG", runOnServer),

	"config|set":       {policy: PolicyLocal, local: LocalConfigSet},
	"config|resetstat": never("CONFIG RESETSTAT", runOnServer),
	"config|rewrite":   never("CONFIG REWRITE", runOnServer),

	"memory|doctor":       never("MEMORY DOCTOR", runOnServer),
	"memory|malloc-stats": never("MEMORY MALLOC-STATS", runOnServer),
	"memory|purge":        never("MEMORY PURGE", runOnServer),
	"memory|stats":        never("MEMORY STATS", runOnServer),

	// Server administration commands, which would break the cluster or reveal its secrets if forwarded.
	"acl":            never("this ACL subcommand", "see ACL HELP for the supported subcommands"),
	"bgrewriteaof":   never("BGREWRITEAOF", runOnServer),
	"bgsave":         never("BGSAVE", runOnServer),
	"debug":          never("DEBUG", runOnServer),
	"failover":       never("FAILOVER", byTheCluster),
	"lastsave":       never("LASTSAVE", runOnServer),
	"latency":        never("this LATENCY subcommand", runOnServer),
	"migrate":        never("MIGRATE", "the cluster manages slot migration"),
	"module":         never("this MODULE subcommand", runOnServer),
	"pfdebug":        never("PFDEBUG", runOnServer),
	"pfselftest":     never("PFSELFTEST", runOnServer),
	"psync":          never("PSYNC", replicateServer),
	"replconf":       never("REPLCONF", replicateServer),
	"replicaof":      never("REPLICAOF", byTheCluster),
	"restore-asking": never("RESTORE-ASKING", "use RESTORE"),
	"save":           never("SAVE", runOnServer),
	"shutdown":       never("SHUTDOWN", runOnServer),
	"slaveof":        never("SLAVEOF", byTheCluster),
	"swapdb":         never("SWAPDB", "databases cannot be swapped atomically across servers"),
	"sync":           never("SYNC", replicateServer),
}

// extraFlags holds the proxy's additional flags for commands with keys.
var extraFlags = map[string]Flags{
	"lpop": FlagTakes, "rpop": FlagTakes, "lmpop": FlagTakes, "lmove": FlagTakes, "rpoplpush": FlagTakes,
	"blpop": FlagTakes, "brpop": FlagTakes, "blmpop": FlagTakes, "blmove": FlagTakes, "brpoplpush": FlagTakes,
	"bzpopmin": FlagTakes, "bzpopmax": FlagTakes, "bzmpop": FlagTakes,
	"spop": FlagTakes, "zpopmin": FlagTakes, "zpopmax": FlagTakes, "zmpop": FlagTakes,
	"getdel": FlagTakes, "getset": FlagTakes, "hgetdel": FlagTakes,
	"getex": FlagReturnsData, "hgetex": FlagReturnsData, "sort": FlagReturnsData, "georadius": FlagReturnsData, "georadiusbymember": FlagReturnsData,
	"xread": FlagMayBlock, "xreadgroup": FlagMayBlock | FlagTakes, "xclaim": FlagTakes, "xautoclaim": FlagTakes,
	// Scripts often implement queues, so their replies may hold the only copy of an element.
	"eval": FlagTakes | FlagScriptText, "eval_ro": FlagScriptText, "evalsha": FlagTakes | FlagScript, "fcall": FlagTakes,

	// A cursor is not valid on a replica, which orders its elements differently.
	"hscan": FlagCursor | FlagMaster, "sscan": FlagCursor | FlagMaster, "zscan": FlagCursor | FlagMaster,
	// A replica may lack scripts that its master has.
	"evalsha_ro": FlagMaster | FlagScript,
}

// Explanations used in the error messages of refused commands.
const (
	runOnServer     = "run it directly on a server, see CODIS.GROUPS for the addresses"
	replicateServer = "replicate from a server, not from the proxy"
	byTheCluster    = "manage replication with CODIS.GROUP"

	noCluster = "ERR This instance has cluster support disabled"
)

// never returns the decision for an unsupported command.
func never(what, because string) decision {
	return decision{policy: PolicyRefuse, text: strings.Join([]string{
		"ERR ", what, " is not supported by this proxy: ", because}, "")}
}

// decision is the handwritten part of a row. Its flags are added to the server's.
type decision struct {
	policy Policy
	join   Join
	local  Local
	flags  Flags
	text   string
	check  checker
}

// decide sets the policy of c and its subcommands. A command with keys is routed by them unless decisions overrides that. A command
// without keys is refused unless it has an entry in decisions.
func decide(c *Command) {
	d, found := decisions[c.Name]
	if !found && c.HasKeys() {
		d.policy = PolicyRoute
	}
	c.apply(d)
	c.Flags |= extraFlags[c.Name]
	served := PolicyRefuse
	for _, sub := range c.Subs {
		own, found := decisions[sub.Name]
		if !found && sub.HasKeys() && c.Text == "" {
			own.policy = PolicyRoute
		} else if !found {
			own = d
		}
		sub.apply(own)
		if sub.Supported() {
			served = max(served, sub.Policy)
		}
	}
	if served == PolicyRefuse {
		return
	}
	// Except for COMMAND, a container's name alone never passes CheckArity, so its policy only marks it as supported.
	c.Policy, c.Text = served, ""
	for _, sub := range c.Subs {
		if sub.Name == c.Name+"|help" && !sub.Supported() {
			sub.Policy, sub.Local, sub.Text = PolicyLocal, LocalHelp, ""
		}
	}
}

func (c *Command) apply(d decision) {
	c.Policy, c.Join, c.Local, c.Text = d.policy, d.join, d.local, d.text
	c.Flags |= d.flags
	if d.check != nil {
		c.check = d.check
		c.Flags |= FlagCheck
	}
	if !c.Supported() && c.Text == "" && c.Subs == nil {
		c.Text = "ERR '" + c.Name + "' is not supported by this proxy"
	}
}

// cacheable lists the commands that get FlagKeyOnly. Each reads one key, is deterministic, and depends only on data whose every
// change invalidates the key. The server's flags are not sufficient: XINFO is read-only, but changes to consumer groups send no
// invalidation.
const cacheable = `type get getrange substr strlen digest getbit bitcount bitpos bitfield_ro
	hget hmget hgetall hkeys hvals hlen hexists hstrlen
	lindex llen lpos lrange
	scard sismember smismember smembers
	zcard zcount zlexcount zscore zmscore zrank zrevrank
	zrange zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore
	geodist geohash geopos geosearch georadius_ro georadiusbymember_ro
	xlen xrange xrevrange`

// fixedText lists the commands that get FlagFixedText: the split commands, and the most frequent ones, whose values are often binary.
const fixedText = `mget mset del unlink exists touch get set setex psetex setnx incr hget hset hmset lpush rpush sadd publish`

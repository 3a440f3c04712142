package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// maxSecretLength is also the limit of Redis for a password, in bytes.
const maxSecretLength = 512

// SettingKind is the type of a setting's value.
type SettingKind string

const (
	// KindText is any text.
	KindText SettingKind = "text"
	// KindChoice is one word of a list.
	KindChoice SettingKind = "choice"
	// KindBool is yes or no.
	KindBool SettingKind = "yes/no"
	// KindInt is a whole number.
	KindInt SettingKind = "number"
	// KindBytes is a size: 1048576, 1024kb, 1mb.
	KindBytes SettingKind = "size"
	// KindDuration is a time: 500ms, 5s, 1m; 0 where it may be off.
	KindDuration SettingKind = "duration"
)

// Setting is one row of the table of settings.
type Setting struct {
	Name    string
	Kind    SettingKind
	Default string
	// Choices are the words of a KindChoice.
	Choices []string
	// Letters are the only ones that a KindText may have; empty for any.
	Letters string
	// Min and Max bound numbers, bytes, and durations in nanoseconds.
	Min, Max int64
	// Secret values are never shown.
	Secret bool
	Help   string
	// Since is the format that introduced the setting; 0 means the oldest one.
	Since Format
}

const (
	mib = 1 << 20
	gib = 1 << 30
	tib = 1 << 40
)

// definitions is sorted by name.
var definitions = []Setting{
	{Name: "backend-dial-timeout", Kind: KindDuration, Default: "1s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "how long connecting to a server may take"},
	{Name: "backend-password", Kind: KindText, Secret: true,
		Help: "password for AUTH at every server of groups that have none of their own"},
	{Name: "backend-timeout", Kind: KindDuration, Default: "5s", Min: int64(10 * time.Millisecond), Max: int64(time.Hour),
		Help: "how long a server may take to answer a request"},
	{Name: "backend-tls", Since: 5, Kind: KindChoice, Default: "no", Choices: []string{"no", "optional", "yes"},
		Help: "whether nodes use TLS with the servers; optional: with those that take nothing else, while servers are changed one by one"},
	{Name: "backend-tls-ca-cert-file", Since: 5, Kind: KindText, Help: "file on each node with the authorities of the servers' certificates; empty: those of the system"},
	{Name: "backend-tls-cert-file", Since: 5, Kind: KindText, Help: "file on each node with a certificate for servers that ask for one (tls-auth-clients); it is read for each connection"},
	{Name: "backend-tls-key-file", Since: 5, Kind: KindText, Help: "file on each node with the private key of backend-tls-cert-file"},
	{Name: "backend-tls-name", Since: 5, Kind: KindText, Help: "name in the servers' certificates (SNI); empty: the host of each server's address"},
	{Name: "backend-user", Kind: KindText, Help: "user for AUTH at every server of groups that have none of their own; empty: password only"},
	{Name: "blocked-max-keys", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "keys that the clients of one node may wait for in BLPOP and its like, counted for each client; further ones get an error"},
	{Name: "busy-after", Since: 5, Kind: KindDuration, Default: "15s", Min: int64(500 * time.Millisecond), Max: int64(24 * time.Hour),
		Help: "a server that accepts connections, but has not answered a node for so long, is down in that node's eyes; down-after is for those that accept none"},
	{Name: "client-output-buffer-limit", Kind: KindBytes, Default: "1gb", Min: 0, Max: tib,
		Help: "a client whose unread replies are more is closed; 0: no limit"},
	{Name: "client-query-buffer-limit", Kind: KindBytes, Default: "1gb", Min: mib, Max: tib,
		Help: "a client whose unfinished request is more is closed"},
	{Name: "down-after", Kind: KindDuration, Default: "3s", Min: int64(500 * time.Millisecond), Max: int64(time.Hour),
		Help: "a server that has not answered a node for so long is down in that node's eyes"},
	{Name: "drain-delay", Kind: KindDuration, Default: "0", Min: 0, Max: int64(time.Minute),
		Help: "how long a node that shuts down lets clients in after it has turned unready, so that load balancers notice"},
	{Name: "dump-restore", Kind: KindBool, Default: "yes", Help: "whether clients may use DUMP and RESTORE; tools that copy databases need them (RedisShake, riot)"},
	{Name: "durability-replicas", Kind: KindInt, Default: "0", Min: 0, Max: MaxServers,
		Help: "a write is answered only when so many replicas of its group have it, else with -NOREPLICAS"},
	{Name: "durability-timeout", Kind: KindDuration, Default: "1s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "how long a write waits for durability-replicas"},
	{Name: "failover", Kind: KindBool, Default: "yes",
		Help: "whether a replica is promoted when a majority of the voters finds its master down"},
	{Name: "failover-interval", Kind: KindDuration, Default: "1m", Min: 0, Max: int64(24 * time.Hour),
		Help: "how long after a failover a group gets no further one by itself"},
	{Name: "failover-max-link-down", Kind: KindDuration, Default: "10s", Min: 0, Max: int64(24 * time.Hour),
		Help: "a replica whose link broke so long before its master fell silent is not promoted by itself"},
	{Name: "flush-commands", Kind: KindBool, Default: "yes", Help: "whether clients may use FLUSHALL and FLUSHDB"},
	{Name: "hold-deadline", Kind: KindDuration, Default: "2s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "how long a request may wait for slots that are held; then it gets -TRYAGAIN"},
	{Name: "hold-max-bytes", Kind: KindBytes, Default: "64mb", Min: 0, Max: tib,
		Help: "bytes of requests that one node lets wait for held slots; further ones get -TRYAGAIN"},
	{Name: "hold-max-requests", Kind: KindInt, Default: "10000", Min: 0, Max: 1 << 24,
		Help: "requests that one node lets wait for held slots; further ones get -TRYAGAIN"},
	{Name: "hot-key-cache", Since: 5, Kind: KindBytes, Default: "0", Min: 0, Max: tib,
		Help: "bytes that one node may use for replies to reads of the hottest keys, which it gives until the server says that the key has changed; 0: none"},
	{Name: "hot-key-reads", Since: 5, Kind: KindInt, Default: "1000", Min: 1, Max: 1 << 30,
		Help: "how often one event loop has to read a key in a second for hot-key-cache"},
	{Name: "lease", Kind: KindDuration, Default: "5s", Min: int64(100 * time.Millisecond), Max: int64(10 * time.Minute),
		Help: "how long a node serves without word from the leader"},
	{Name: "lease-renew", Kind: KindDuration, Default: "1s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "how often a node renews its lease; at most half of it"},
	{Name: "log-level", Since: 5, Kind: KindChoice, Default: "start", Choices: []string{"start", "debug", "info", "warn", "error"},
		Help: "what all nodes log, at once; start: what each was started with"},
	{Name: "max-args", Kind: KindInt, Default: "1048576", Min: 64, Max: 1 << 30, Help: "arguments of one request"},
	{Name: "maxclients", Kind: KindInt, Default: "10000", Min: 1, Max: 1 << 24, Help: "clients of one node"},
	{Name: "migrate-batch-bytes", Kind: KindBytes, Default: "1mb", Min: 1 << 10, Max: gib,
		Help: "bytes that the mover writes at a time, unless one key has more"},
	{Name: "migrate-batch-keys", Kind: KindInt, Default: "300", Min: 1, Max: 1 << 20,
		Help: "keys that the mover writes at a time, while the target's other clients wait"},
	{Name: "migrate-batch-slots", Kind: KindInt, Default: "16", Min: 1, Max: SlotCount,
		Help: "slots that one pair of groups has under way at a time, at least; where slots have few keys, as many as have 1,000,000"},
	{Name: "migrate-big-bytes", Kind: KindBytes, Default: "64mb", Min: 1, Max: tib,
		Help: "a key that takes more memory is moved in parts"},
	{Name: "migrate-big-elements", Kind: KindInt, Default: "100000", Min: 1, Max: 1 << 40,
		Help: "a key with more elements is moved in parts, too"},
	{Name: "migrate-big-wait", Kind: KindDuration, Default: "5s", Min: int64(10 * time.Millisecond), Max: int64(10 * time.Minute),
		Help: "without effect; the first release let writes wait for big keys"},
	{Name: "migrate-bytes-per-second", Kind: KindBytes, Default: "0", Min: 0, Max: tib,
		Help: "bytes that a job moves a second; 0: as fast as the servers take it"},
	{Name: "migrate-keys-per-second", Kind: KindInt, Default: "0", Min: 0, Max: 1 << 30,
		Help: "keys that a job moves a second; 0: as fast as the servers take it"},
	{Name: "migrate-parallel", Kind: KindInt, Default: "1", Min: 1, Max: 1024,
		Help: "pairs of groups, moving slots at a time, that one group may be in"},
	{Name: "move-cache", Kind: KindInt, Default: "65536", Min: 0, Max: 1 << 24,
		Help: "without effect; the first release remembered which keys had moved"},
	{Name: "node-memory-limit", Kind: KindBytes, Default: "0", Min: 0, Max: 1 << 50,
		Help: "memory that one node may use for all clients together; 0: a quarter of its RAM, cgroup limit or rlimit"},
	{Name: "node-replace-after", Kind: KindDuration, Default: "0", Min: 0, Max: int64(365 * 24 * time.Hour),
		Help: "a voter that was not heard for so long loses its vote to another node, while three voters are there; 0: never"},
	{Name: "notify-keyspace-events", Since: 5, Kind: KindText, Letters: "KEg$lshzxetdmnA",
		Help: "the keyspace events that clients can subscribe to, in the letters of redis.conf, such as Ex; empty: what each server has"},
	{Name: "on-quorum-loss", Kind: KindChoice, Default: "stop", Choices: []string{"stop", "reads", "serve"},
		Help: "what a node does without a lease: refuse keyed commands, answer reads, or go on, which blocks moves while a node is silent"},
	{Name: "private-connections", Since: 5, Kind: KindInt, Default: "100", Min: 1, Max: 1 << 16,
		Help: "how many connections an event loop makes to each server for clients that need one of their own for a while: WATCH, WAIT"},
	{Name: "proto-inline-max-size", Kind: KindBytes, Default: "64kb", Min: 1 << 10, Max: gib, Help: "size of an inline request"},
	{Name: "proto-max-bulk-len", Kind: KindBytes, Default: "512mb", Min: mib, Max: tib, Help: "size of one argument"},
	{Name: "pubsub-max-channels", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "channels that one client may subscribe to"},
	{Name: "pubsub-max-patterns", Since: 5, Kind: KindInt, Default: "10000", Min: 1, Max: 1 << 30,
		Help: "patterns that one client may subscribe to; servers compare every message with all of them"},
	{Name: "pubsub-output-limit", Since: 5, Kind: KindBytes, Default: "32mb", Min: mib, Max: tib,
		Help: "a client that subscribes, and has more unread messages, is closed"},
	{Name: "read-from", Kind: KindChoice, Default: "master", Choices: []string{"master", "replica", "nearest"},
		Help: "which server of a group answers reads"},
	{Name: "replica-max-lag", Kind: KindBytes, Default: "10mb", Min: 0, Max: tib,
		Help: "a replica that is further behind its master gets no reads"},
	{Name: "restart-guard", Kind: KindBool, Default: "yes",
		Help: "whether replicas follow the process that is their master, by an ACL user (codis-replica) that nothing but it has, so that they keep their data when it has restarted; needs Redis 6 and a user that may use ACL SETUSER"},
	{Name: "server-loss", Since: 5, Kind: KindChoice, Default: "error", Choices: []string{"error", "close"},
		Help: "what a client gets when the server of its request has died: an error that says so, or the end of its connection, as from the server itself"},
	{Name: "slowlog-log-slower-than", Kind: KindDuration, Default: "10ms", Min: 0, Max: int64(time.Hour),
		Help: "requests that take longer are kept for SLOWLOG GET on their node; 0: none"},
	{Name: "slowlog-max-len", Kind: KindInt, Default: "128", Min: 1, Max: 1 << 16, Help: "slow requests that a node keeps"},
	{Name: "tcp-keepalive", Kind: KindDuration, Default: "300s", Min: 0, Max: int64(24 * time.Hour),
		Help: "how often an idle client is asked whether it is still there; 0: never"},
	{Name: "timeout", Kind: KindDuration, Default: "0", Min: 0, Max: int64(365 * 24 * time.Hour),
		Help: "a client that has been idle for so long is closed; 0: never"},
	{Name: "tracking-max-keys", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "keys that one node remembers for clients with CLIENT TRACKING, counted for each client; beyond that it tells clients to forget some"},
	{Name: "transaction-max-commands", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "commands between MULTI and EXEC; a transaction with more is discarded"},
	{Name: "transactions", Since: 5, Kind: KindChoice, Default: "one-slot", Choices: []string{"one-slot", "split"},
		Help: "what becomes of MULTI with keys of several slots: an error, or one transaction for each group"},
}

// Definitions returns the table of settings, by name. It is not to be modified.
func Definitions() []Setting { return definitions }

// FindSetting returns the definition of a setting.
func FindSetting(name string) (Setting, bool) {
	at, ok := slices.BinarySearchFunc(definitions, name, func(d Setting, name string) int { return strings.Compare(d.Name, name) })
	if !ok {
		return Setting{}, false
	}
	return definitions[at], true
}

// CheckSetting says why a setting can't have a value.
func CheckSetting(name, value string) error {
	d, ok := FindSetting(name)
	if !ok {
		return refuse(CodeBadArg, "there is no setting %q", clip(name)).hint("CODIS.CONFIG GET * lists them")
	}
	// The message must never contain the value of a secret.
	if err := d.check(value); err != nil {
		return refuse(CodeBadArg, "setting %s: %s", name, err)
	}
	return nil
}

func (d Setting) check(value string) error {
	switch d.Kind {
	case KindText:
		return d.checkText(value)
	case KindChoice:
		if !slices.Contains(d.Choices, value) {
			return fmt.Errorf("%q is not one of %s", clip(value), strings.Join(d.Choices, ", "))
		}
		return nil
	case KindBool:
		if value != "yes" && value != "no" {
			return fmt.Errorf("%q is neither yes nor no", clip(value))
		}
		return nil
	}
	number, ok := d.number(value)
	if !ok {
		hint := ""
		if d.Kind == KindDuration {
			hint = ", such as 500ms, 30s or 5m"
		}
		return fmt.Errorf("%q is not a %s%s", clip(value), d.Kind, hint)
	}
	if number < d.Min || number > d.Max {
		return fmt.Errorf("%s must be between %s and %s", clip(value), d.format(d.Min), d.format(d.Max))
	}
	return nil
}

// Bounds returns the smallest and the largest value as they are written. Both are
// empty if the setting is not a number.
func (d Setting) Bounds() (low, high string) {
	switch d.Kind {
	case KindInt, KindBytes, KindDuration:
		return d.format(d.Min), d.format(d.Max)
	default:
		return "", ""
	}
}

func (d Setting) checkText(value string) error {
	if len(value) > maxSecretLength {
		return fmt.Errorf("the text has more than %d bytes", maxSecretLength)
	}
	if !utf8.ValidString(value) {
		return fmt.Errorf("the text is not valid UTF-8")
	}
	if at := strings.IndexFunc(value, func(c rune) bool { return !strings.ContainsRune(d.Letters, c) }); d.Letters != "" && at >= 0 {
		return fmt.Errorf("%q has other letters than %s", clip(value), d.Letters)
	}
	if !d.Secret && !isWord(value) {
		return fmt.Errorf("the text must be one word")
	}
	return nil
}

// number reads a value of one of the kinds that are numbers.
func (d Setting) number(value string) (int64, bool) {
	switch d.Kind {
	case KindInt:
		number, err := strconv.ParseInt(value, 10, 64)
		return number, err == nil
	case KindBytes:
		return ParseBytes(value)
	case KindDuration:
		duration, err := time.ParseDuration(value)
		return int64(duration), err == nil
	}
	return 0, false
}

func (d Setting) format(number int64) string {
	switch d.Kind {
	case KindBytes:
		return formatBytes(number)
	case KindDuration:
		return time.Duration(number).String()
	}
	return strconv.FormatInt(number, 10)
}

// byteUnits are those of redis.conf: kb is 1024, k is 1000.
var byteUnits = []struct {
	suffix string
	size   int64
}{{"kb", 1 << 10}, {"mb", 1 << 20}, {"gb", 1 << 30}, {"k", 1e3}, {"m", 1e6}, {"g", 1e9}, {"b", 1}, {"", 1}}

// ParseBytes reads a size as it is written in redis.conf: 4096, 64kb, 10mb, 1gb.
func ParseBytes(text string) (int64, bool) {
	text = strings.ToLower(text)
	for _, unit := range byteUnits {
		digits, ok := strings.CutSuffix(text, unit.suffix)
		if !ok {
			continue
		}
		number, err := strconv.ParseInt(digits, 10, 64)
		if err != nil || number < 0 || number > (1<<62)/unit.size {
			return 0, false
		}
		return number * unit.size, true
	}
	return 0, false
}

// formatBytes writes a size in the largest unit that keeps it whole.
func formatBytes(size int64) string {
	for _, unit := range slices.Backward(byteUnits[:3]) { // gb, mb, kb
		if size != 0 && size%unit.size == 0 {
			return strconv.FormatInt(size/unit.size, 10) + unit.suffix
		}
	}
	return strconv.FormatInt(size, 10)
}

// Settings has the settings that were changed, by name. Its getters return the
// default of all others. They panic on a name that is not in the table, which is a
// programming error.
type Settings map[string]string

// Text returns a setting as it was written.
func (s Settings) Text(name string) string {
	if value, ok := s[name]; ok {
		return value
	}
	d, ok := FindSetting(name)
	if !ok {
		panic("topology: no setting " + name)
	}
	return d.Default
}

// Bool returns a KindBool.
func (s Settings) Bool(name string) bool { return s.Text(name) == "yes" }

// Int returns a KindInt.
func (s Settings) Int(name string) int { return int(s.value(name)) }

// Bytes returns a KindBytes, in bytes.
func (s Settings) Bytes(name string) int64 { return s.value(name) }

// Duration returns a KindDuration.
func (s Settings) Duration(name string) time.Duration { return time.Duration(s.value(name)) }

func (s Settings) value(name string) int64 {
	d, _ := FindSetting(name)
	number, _ := d.number(s.Text(name))
	return number
}

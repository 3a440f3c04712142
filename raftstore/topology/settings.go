package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// maxSecretLength is the maximum length of a text setting in bytes. It matches Redis's password limit.
const maxSecretLength = 512

// SettingKind is the type of a setting's value.
type SettingKind string

const (
	// KindText is any text.
	KindText SettingKind = "text"
	// KindChoice is one of Setting.Choices.
	KindChoice SettingKind = "choice"
	// KindBool is yes or no.
	KindBool SettingKind = "yes/no"
	// KindInt is an integer.
	KindInt SettingKind = "number"
	// KindBytes is a size: 1048576, 1024kb, 1mb.
	KindBytes SettingKind = "size"
	// KindDuration is a duration such as 500ms, 5s or 1m.
	KindDuration SettingKind = "duration"
)

// Setting defines a cluster-wide setting.
type Setting struct {
	Name    string
	Kind    SettingKind
	Default string
	// FormerDefault, if not empty, is the default before RuleKindsFormat, which introduced the value Default. Older clusters keep it.
	FormerDefault string
	// Choices lists the valid values of a KindChoice.
	Choices []string
	// Letters, if not empty, lists the characters allowed in a KindText.
	Letters string
	// PerUser is set for a KindText that lists a number for some users. See Settings.PerUser.
	PerUser bool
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
	{Name: "auto-switchover", Since: 8, Kind: KindChoice, Default: "managed", Choices: []string{"managed", "all", "no"},
		Help: "groups whose unfit master, such as one with a slow or full disk, is replaced by a lossless switchover; requires failover"},
	{Name: "backend-dial-timeout", Kind: KindDuration, Default: "1s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "timeout for connecting to a server"},
	{Name: "backend-password", Kind: KindText, Secret: true,
		Help: "password for the servers of groups without their own credentials"},
	{Name: "backend-timeout", Kind: KindDuration, Default: "5s", Min: int64(10 * time.Millisecond), Max: int64(time.Hour),
		Help: "timeout for a server's reply to a request"},
	{Name: "backend-tls", Since: 5, Kind: KindChoice, Default: "no", Choices: []string{"no", "optional", "yes"},
		Help: "use TLS to connect to servers; optional: only to servers that require it, for a rolling change"},
	{Name: "backend-tls-ca-cert-file", Since: 5, Kind: KindText, Help: "CA certificate file on each node for verifying servers; empty: the system's CA certificates"},
	{Name: "backend-tls-cert-file", Since: 5, Kind: KindText, Help: "client certificate file on each node, for servers with tls-auth-clients; reloaded for each connection"},
	{Name: "backend-tls-key-file", Since: 5, Kind: KindText, Help: "private key file on each node for backend-tls-cert-file"},
	{Name: "backend-tls-name", Since: 5, Kind: KindText, Help: "name to verify in server certificates (SNI); empty: the host of each server's address"},
	{Name: "backend-user", Kind: KindText, Help: "ACL user for the servers of groups without their own credentials; empty: password only"},
	{Name: "backup-endpoint", Since: 9, Kind: KindText, Help: "URL of the S3-compatible store in backup-to; empty: AWS_ENDPOINT_URL on each node, or else Amazon S3"},
	{Name: "backup-every", Since: 9, Kind: KindDuration, Default: "24h", Min: int64(time.Second), Max: int64(366 * 24 * time.Hour),
		Help: "interval between scheduled backups"},
	{Name: "backup-keep", Since: 9, Kind: KindInt, Default: "7", Min: 1, Max: maxBackups, Help: "number of this cluster's backups to keep in backup-to"},
	{Name: "backup-max-age", Since: 6, Kind: KindDuration, Default: "26h", Min: 0, Max: int64(366 * 24 * time.Hour),
		Help: "age of the last backup that raises a warning and an alert, once there has been a backup; 0: never, and no notice without a backup"},
	{Name: "backup-to", Since: 9, Kind: KindText, Help: "destination of scheduled backups: s3://BUCKET/PREFIX, or a directory on each node; empty: none"},
	{Name: "blocked-max-keys", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "maximum keys per node that clients block on (BLPOP and similar), summed over clients; further requests get an error"},
	{Name: "busy-after", Since: 5, Kind: KindDuration, Default: "15s", Min: int64(500 * time.Millisecond), Max: int64(24 * time.Hour),
		Help: "time after which a node considers a server down if it accepts connections but does not reply; see also down-after"},
	{Name: "client-output-buffer-limit", Kind: KindBytes, Default: "1gb", Min: 0, Max: tib,
		Help: "maximum size of a client's unread replies before it is disconnected; 0: no limit"},
	{Name: "client-query-buffer-limit", Kind: KindBytes, Default: "1gb", Min: mib, Max: tib,
		Help: "maximum size of a client's incomplete request before it is disconnected"},
	{Name: "colocate", Since: 8, Kind: KindChoice, Default: "auto", Choices: []string{"auto", "suggest"},
		Help: "handling of a request that needs a co-location rule: add the rule (auto), or return an error that names it (suggest); an upgraded cluster starts with suggest"},
	{Name: "colocate-max-jobs", Since: 8, Kind: KindInt, Default: "60", Min: 1, Max: 1 << 20,
		Help: "maximum jobs for automatic co-location rules per hour, except those for exact keys; a long job counts once per 30 seconds"},
	{Name: "colocate-max-rules", Since: 8, Kind: KindInt, Default: "100", Min: 1, Max: MaxPrefixes / 2,
		Help: "maximum number of automatic co-location rules for prefixes, and of those for exact keys of one kind"},
	{Name: "colocate-max-share", Since: 8, Kind: KindInt, Default: "25", Min: 1, Max: 100,
		Help: "maximum size of a new or widened automatic co-location rule, in percent of its server's maxmemory or else its host's RAM; " +
			"unless it is 100, also the percentage by which the rule may make its group larger than the average. " +
			"At the default value, a rule may exceed both if its group stays below half of its memory"},
	{Name: "down-after", Kind: KindDuration, Default: "3s", Min: int64(500 * time.Millisecond), Max: int64(time.Hour),
		Help: "time after which a node considers an unreachable server down"},
	{Name: "drain-delay", Kind: KindDuration, Default: "0", Min: 0, Max: int64(time.Minute),
		Help: "time for which a stopping node still accepts clients after reporting not ready, so that load balancers can react"},
	{Name: "dump-restore", Kind: KindBool, Default: "yes", Help: "allow DUMP and RESTORE, which copy tools such as RedisShake and riot need"},
	{Name: "durability-replicas", Kind: KindInt, Default: "0", Min: 0, Max: MaxServers,
		Help: "number of replicas that must acknowledge a write; otherwise the client gets -NOREPLICAS"},
	{Name: "durability-strict", Since: 7, Kind: KindBool, Default: "no",
		Help: "also return -NOREPLICAS for unacknowledged scripts and commands that consume data, discarding their replies"},
	{Name: "durability-timeout", Kind: KindDuration, Default: "1s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "timeout for the acknowledgements required by durability-replicas"},
	{Name: "failover", Kind: KindBool, Default: "yes",
		Help: "enable automatic failover: promote a replica when a majority of the voters considers its master down"},
	{Name: "failover-interval", Kind: KindDuration, Default: "1m", Min: 0, Max: int64(24 * time.Hour),
		Help: "minimum time between a group's failover and the next automatic one, if its master may still be running"},
	{Name: "failover-max-link-down", Kind: KindDuration, Default: "10s", Min: 0, Max: int64(24 * time.Hour),
		Help: "exclude a replica from automatic failover if its link went down this long before its master did"},
	{Name: "flush-commands", Kind: KindBool, Default: "yes", Help: "allow FLUSHALL and FLUSHDB"},
	{Name: "hold-deadline", Kind: KindDuration, Default: "2s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "maximum time that a request waits for a paused slot before it gets -TRYAGAIN"},
	{Name: "hold-max-bytes", Kind: KindBytes, Default: "64mb", Min: 0, Max: tib,
		Help: "maximum total size of requests per node waiting for paused slots; further requests get -TRYAGAIN"},
	{Name: "hold-max-requests", Kind: KindInt, Default: "10000", Min: 0, Max: 1 << 24,
		Help: "maximum requests per node waiting for paused slots; further requests get -TRYAGAIN"},
	{Name: "hot-key-cache", Since: 5, Kind: KindBytes, Default: "0", Min: 0, Max: tib,
		Help: "memory per node for caching reads of hot keys until the server invalidates them; 0: disabled"},
	{Name: "hot-key-reads", Since: 5, Kind: KindInt, Default: "1000", Min: 1, Max: 1 << 30,
		Help: "reads per second in one event loop that qualify a key for hot-key-cache"},
	{Name: "journal-max-age", Since: 8, Kind: KindDuration, Default: "24h", Min: 0, Max: int64(366 * 24 * time.Hour),
		Help: "time for which a node keeps the replaced AOF files of its managed servers, including deleted data; 0: disabled"},
	{Name: "kept-copy-max-age", Since: 7, Kind: KindDuration, Default: "168h", Min: int64(time.Second), Max: int64(366 * 24 * time.Hour),
		Help: "time after which a node deletes a kept copy of overwritten data"},
	{Name: "kept-copy-max-bytes", Since: 7, Kind: KindBytes, Default: "0", Min: 0, Max: 1 << 50,
		Help: "maximum total size of the journal and the kept copies per node; 0: a quarter of its file system"},
	{Name: "lease", Kind: KindDuration, Default: "5s", Min: int64(100 * time.Millisecond), Max: int64(10 * time.Minute),
		Help: "time for which a node keeps serving without contact with the leader"},
	{Name: "lease-renew", Kind: KindDuration, Default: "1s", Min: int64(10 * time.Millisecond), Max: int64(time.Minute),
		Help: "interval between lease renewals; at most half of lease"},
	{Name: "log-level", Since: 5, Kind: KindChoice, Default: "start", Choices: []string{"start", "debug", "info", "warn", "error"},
		Help: "log level of all nodes, effective immediately; start: the level that each node was started with"},
	{Name: "max-args", Kind: KindInt, Default: "1048576", Min: 64, Max: 1 << 30, Help: "maximum arguments per request"},
	{Name: "maxclients", Kind: KindInt, Default: "10000", Min: 1, Max: 1 << 24, Help: "maximum client connections per node"},
	{Name: "migrate-batch-bytes", Kind: KindBytes, Default: "1mb", Min: 1 << 10, Max: gib,
		Help: "maximum bytes per migration write, unless a single key is larger"},
	{Name: "migrate-batch-keys", Kind: KindInt, Default: "300", Min: 1, Max: 1 << 20,
		Help: "maximum keys per migration write, during which the target's other clients wait"},
	{Name: "migrate-batch-slots", Kind: KindInt, Default: "16", Min: 1, Max: SlotCount,
		Help: "minimum slots per migration batch between two groups; a batch of small slots grows to 1,000,000 keys, 1 GB, or 20 seconds at the rate limit"},
	{Name: "migrate-big-bytes", Kind: KindBytes, Default: "64mb", Min: 1, Max: tib,
		Help: "memory size above which a key is migrated in chunks"},
	{Name: "migrate-big-elements", Kind: KindInt, Default: "100000", Min: 1, Max: 1 << 40,
		Help: "number of elements above which a key is migrated in chunks"},
	{Name: "migrate-big-wait", Kind: KindDuration, Default: "5s", Min: int64(10 * time.Millisecond), Max: int64(10 * time.Minute),
		Help: "no effect; in storage format 4, it applied to writes that waited for a big key to migrate"},
	{Name: "migrate-bytes-per-second", Kind: KindBytes, Default: "0", Min: 0, Max: tib,
		Help: "maximum migration throughput per job in bytes per second; 0: no limit"},
	{Name: "migrate-eviction", Since: 6, Kind: KindChoice, Default: "allkeys", Choices: []string{"none", "allkeys", "any"},
		Help: "which servers may evict keys to make room for a migration: none, those with an allkeys-* policy, or any"},
	{Name: "migrate-keys-per-second", Kind: KindInt, Default: "0", Min: 0, Max: 1 << 30,
		Help: "maximum migration throughput per job in keys per second; 0: no limit"},
	{Name: "migrate-parallel", Kind: KindInt, Default: "1", Min: 1, Max: 1024,
		Help: "maximum concurrent migrations (pairs of source and target) per group"},
	{Name: "move-cache", Kind: KindInt, Default: "65536", Min: 0, Max: 1 << 24,
		Help: "no effect; in storage format 4, it applied to the cache of migrated keys"},
	{Name: "node-memory-limit", Kind: KindBytes, Default: "0", Min: 0, Max: 1 << 50,
		Help: "maximum memory per node for all clients together; 0: a quarter of its RAM, cgroup limit or rlimit"},
	{Name: "node-replace-after", Kind: KindDuration, Default: "0", Min: 0, Max: int64(365 * 24 * time.Hour),
		Help: "time after which an unreachable voter is replaced by a learner, if three voters are reachable; 0: never"},
	{Name: "notify-keyspace-events", Since: 5, Kind: KindText, Letters: "$abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ",
		Help: "keyspace events that clients can subscribe to, as in redis.conf, such as Ex; empty: each server's own setting"},
	{Name: "on-quorum-loss", Kind: KindChoice, Default: "stop", Choices: []string{"stop", "reads", "serve"},
		Help: "behavior of a node without a lease: reject commands with keys (stop), serve only reads (reads), or serve everything (serve), which blocks migrations while a node is unreachable"},
	{Name: "private-connections", Since: 5, Kind: KindInt, Default: "100", Min: 1, Max: 1 << 16,
		Help: "maximum dedicated connections per event loop and server, for commands such as WATCH and WAIT"},
	{Name: "proto-inline-max-size", Kind: KindBytes, Default: "64kb", Min: 1 << 10, Max: gib, Help: "maximum size of an inline request"},
	{Name: "proto-max-bulk-len", Kind: KindBytes, Default: "512mb", Min: mib, Max: tib, Help: "maximum size of an argument"},
	{Name: "pubsub-max-channels", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "maximum channel subscriptions per client"},
	{Name: "pubsub-max-patterns", Since: 5, Kind: KindInt, Default: "10000", Min: 1, Max: 1 << 30,
		Help: "maximum pattern subscriptions per client; servers match every message against all patterns"},
	{Name: "pubsub-output-limit", Since: 5, Kind: KindBytes, Default: "32mb", Min: mib, Max: tib,
		Help: "maximum size of a subscriber's unread messages before it is disconnected"},
	{Name: "read-from", Kind: KindChoice, Default: "master", Choices: []string{"master", "replica", "nearest"},
		Help: "server of each group that serves reads"},
	{Name: "replica-max-delay", Since: 11, Kind: KindDuration, Default: "5s", Min: 0, Max: int64(5 * time.Minute),
		Help: "maximum time by which a replica may be behind its master and still serve reads; values below 3s count as 3s, and 0 disables the limit"},
	{Name: "replica-max-lag", Kind: KindBytes, Default: "10mb", Min: 0, Max: tib,
		Help: "maximum replication lag at which a replica still serves reads"},
	{Name: "restart-guard", Kind: KindBool, Default: "yes",
		Help: "keep replicas from synchronizing with a restarted master, using an ACL user (codis-replica) that exists only in the running master process; requires Redis 6 and permission for ACL SETUSER"},
	{Name: "script-keys", Since: 6, Kind: KindChoice, Default: "check", FormerDefault: "warn", Choices: []string{"allow", "warn", "deny", "check"},
		Help: "handling of a script that accesses keys outside its slot: ignore it (allow), report it from samples and refuse migrations (warn), always fail the access (deny), " +
			"or fail it only on several groups and until it has its rule (check); an upgraded cluster starts with warn"},
	{Name: "server-automation", Since: 6, Kind: KindBool, Default: "yes",
		Help: "let the leader add, move, restart and remove managed servers; no: pause this, but still fail over and restart crashed servers"},
	{Name: "server-loss", Since: 5, Kind: KindChoice, Default: "error", Choices: []string{"error", "close"},
		Help: "response to a client whose server fails during a request: reply with an error, or close the connection as the server would"},
	{Name: "server-replace-after", Since: 6, Kind: KindDuration, Default: "10m", Min: 0, Max: int64(365 * 24 * time.Hour),
		Help: "time after which a managed replica that is down is replaced on another node; 0: never"},
	{Name: "slowlog-log-slower-than", Kind: KindDuration, Default: "10ms", Min: 0, Max: int64(time.Hour),
		Help: "latency above which a request is recorded in the node's slow log (SLOWLOG GET); 0: disabled"},
	{Name: "slowlog-max-len", Kind: KindInt, Default: "128", Min: 1, Max: 1 << 16, Help: "maximum slow log entries per node"},
	{Name: "standby-max-lag", Since: 7, Kind: KindDuration, Default: "30s", Min: int64(3 * time.Second), Max: int64(24 * time.Hour),
		Help: "lag of the standby site that raises a warning and an alert"},
	{Name: "tcp-keepalive", Kind: KindDuration, Default: "300s", Min: 0, Max: int64(24 * time.Hour),
		Help: "interval of TCP keepalive probes to idle clients; 0: disabled"},
	{Name: "timeout", Kind: KindDuration, Default: "0", Min: 0, Max: int64(365 * 24 * time.Hour),
		Help: "idle time after which a client is disconnected; 0: never"},
	{Name: "tracking-max-keys", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "maximum keys per node tracked for CLIENT TRACKING, summed over clients; excess keys are invalidated"},
	{Name: "transaction-max-commands", Since: 5, Kind: KindInt, Default: "1000000", Min: 1, Max: 1 << 30,
		Help: "maximum commands between MULTI and EXEC; a larger transaction is discarded"},
	{Name: "transactions", Since: 5, Kind: KindChoice, Default: "batch", FormerDefault: "one-slot", Choices: []string{"one-slot", "split", "batch"},
		Help: "which transactions that span slots run as one transaction per group, without atomicity: none (one-slot), all (split), " +
			"or those that only read or only write cache entries (batch); with one-slot, scripts and renames do not run across groups either; an upgraded cluster starts with one-slot"},
	{Name: "user-max-connections", Since: 9, Kind: KindText, PerUser: true,
		Help: "maximum connections of each listed user per node, as in batch=20,default=500; a further one waits up to 10 seconds, and is then closed"},
	{Name: "user-max-requests", Since: 9, Kind: KindText, PerUser: true,
		Help: "maximum requests per second of each listed user per node, as in batch=1000,default=50000; further requests wait"},
}

// Definitions returns all settings, sorted by name. The caller must not modify the result.
func Definitions() []Setting { return definitions }

// FindSetting returns the definition of a setting.
func FindSetting(name string) (Setting, bool) {
	at, ok := slices.BinarySearchFunc(definitions, name, func(d Setting, name string) int { return strings.Compare(d.Name, name) })
	if !ok {
		return Setting{}, false
	}
	return definitions[at], true
}

// CheckSetting returns an error if the setting is unknown or the value is invalid.
func CheckSetting(name, value string) error {
	d, ok := FindSetting(name)
	if !ok {
		return refuse(CodeBadArg, "there is no setting %q", clip(name)).hint("see CODIS.CONFIG GET *")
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
		if d.PerUser {
			_, err := parsePerUser(value)
			return err
		}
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
		hint := map[SettingKind]string{KindDuration: ", " + DurationUnits, KindBytes: ", " + SizeUnits}[d.Kind]
		return fmt.Errorf("%q is not a %s%s", clip(value), d.Kind, hint)
	}
	if number < d.Min || number > d.Max {
		return fmt.Errorf("%s must be between %s and %s", clip(value), d.format(d.Min), d.format(d.Max))
	}
	return nil
}

// Bounds returns the formatted minimum and maximum values, or empty strings if the setting is not numeric.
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
		return fmt.Errorf("the value is longer than %d bytes", maxSecretLength)
	}
	if !utf8.ValidString(value) {
		return fmt.Errorf("the value is not valid UTF-8")
	}
	if at := strings.IndexFunc(value, func(c rune) bool { return !strings.ContainsRune(d.Letters, c) }); d.Letters != "" && at >= 0 {
		return fmt.Errorf("%q may contain only the characters %s", clip(value), d.Letters)
	}
	if !d.Secret && !isWord(value) {
		return fmt.Errorf("the value must be a single word")
	}
	return nil
}

// number parses the value of a numeric setting.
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

// byteUnits lists the size suffixes of redis.conf, where kb is 1024 and k is 1000.
var byteUnits = []struct {
	suffix string
	size   int64
}{{"kb", 1 << 10}, {"mb", 1 << 20}, {"gb", 1 << 30}, {"k", 1e3}, {"m", 1e6}, {"g", 1e9}, {"b", 1}, {"", 1}}

// ParseBytes parses a size in redis.conf syntax, such as 4096, 64kb or 1gb.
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

// formatBytes formats a size in the largest unit that divides it evenly.
func formatBytes(size int64) string {
	for _, unit := range slices.Backward(byteUnits[:3]) { // gb, mb, kb
		if size != 0 && size%unit.size == 0 {
			return strconv.FormatInt(size/unit.size, 10) + unit.suffix
		}
	}
	return strconv.FormatInt(size, 10)
}

// Settings maps names to non-default values. Its getters fall back to the default, and panic on an unknown name.
type Settings map[string]string

// Text returns a setting's unparsed value.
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

// Bool returns the value of a KindBool setting.
func (s Settings) Bool(name string) bool { return s.Text(name) == "yes" }

// Int returns the value of a KindInt setting.
func (s Settings) Int(name string) int { return int(s.value(name)) }

// Bytes returns the value of a KindBytes setting in bytes.
func (s Settings) Bytes(name string) int64 { return s.value(name) }

// Duration returns the value of a KindDuration setting.
func (s Settings) Duration(name string) time.Duration { return time.Duration(s.value(name)) }

func (s Settings) value(name string) int64 {
	d, _ := FindSetting(name)
	number, _ := d.number(s.Text(name))
	return number
}

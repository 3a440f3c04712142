package topology

import (
	"cmp"
	"strconv"
)

// serverSettings lists the settings that operators may change on managed servers. None is free text, so no value can name a path or
// inject a line into redis.conf.
var serverSettings = []Setting{
	{Name: "activedefrag", Kind: KindBool, Default: "no"},
	{Name: "appendfsync", Kind: KindChoice, Default: "everysec", Choices: []string{"always", "everysec", "no"}},
	{Name: "auto-aof-rewrite-min-size", Kind: KindBytes, Default: "64mb", Min: mib, Max: tib},
	{Name: "auto-aof-rewrite-percentage", Kind: KindInt, Default: "100", Max: 10000},
	{Name: "hz", Kind: KindInt, Default: "10", Min: 1, Max: 500},
	{Name: "latency-monitor-threshold", Kind: KindInt, Default: "250", Max: 1 << 30},
	{Name: "lazyfree-lazy-eviction", Kind: KindBool, Default: "no"},
	{Name: "lazyfree-lazy-expire", Kind: KindBool, Default: "no"},
	{Name: "lazyfree-lazy-user-del", Kind: KindBool, Default: "no"},
	{Name: "loglevel", Kind: KindChoice, Default: "notice", Choices: []string{"debug", "verbose", "notice", "warning"}},
	{Name: "lua-time-limit", Kind: KindInt, Default: "5000", Min: 1, Max: 1 << 30},
	{Name: "maxmemory", Kind: KindBytes, Default: "0", Max: 64 * tib},
	{Name: "maxmemory-policy", Kind: KindChoice, Default: "noeviction", Choices: []string{"noeviction",
		"allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"}},
	{Name: "maxmemory-samples", Kind: KindInt, Default: "5", Min: 1, Max: 64},
	{Name: "repl-backlog-size", Kind: KindBytes, Default: "16mb", Min: mib, Max: tib},
	{Name: "repl-timeout", Kind: KindInt, Default: "60", Min: 20, Max: 86400},
	{Name: "replica-output-buffer-limit", Kind: KindBytes, Default: "256mb", Max: tib},
	{Name: "slowlog-log-slower-than", Kind: KindInt, Default: "10000", Max: 1 << 30},
	{Name: "slowlog-max-len", Kind: KindInt, Default: "128", Max: 1 << 20},
}

// ServerSettings returns the managed-server settings that operators can change. The caller must not modify the result.
func ServerSettings() []Setting { return serverSettings }

// CheckServerSetting returns an error if the setting or value is not allowed on managed servers.
func CheckServerSetting(name, value string) error {
	for _, d := range serverSettings {
		if d.Name != name {
			continue
		}
		if err := d.check(value); err != nil {
			return refuse(CodeBadArg, "server setting %s: %s", name, err)
		}
		return nil
	}
	return refuse(CodeBadArg, "%q cannot be set on managed servers", clip(name)).hint("CODIS.SERVER.CONFIG GET * lists the allowed settings")
}

// ConfigOf returns the arguments of CONFIG SET for each setting of a server.
func (l Layout) ConfigOf(server string) map[string]string {
	config := map[string]string{}
	for _, d := range serverSettings {
		name, value := d.Name, cmp.Or(l.Config[d.Name], l.Task.Config[d.Name], d.Default)
		if l.Trial.Server == server && l.Trial.Name == name {
			value = l.Trial.Value
		}
		if n, ok := ParseBytes(value); ok {
			value = strconv.FormatInt(n, 10)
		}
		if name == "replica-output-buffer-limit" {
			name, value = "client-output-buffer-limit", "replica "+value+" 0 0"
		}
		config[name] = value
	}
	if value := l.Config["lazyfree-lazy-user-del"]; value != "" { // overwriting a key deletes its value too
		config["lazyfree-lazy-server-del"] = value
	}
	return config
}

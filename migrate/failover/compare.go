package failover

import (
	"fmt"
	"slices"
	"strings"

	"codis/migrate/redis"
	"codis/router/bytesize"
)

// smallOutput is the client-output-buffer-limit below which a server may close a node's connection, which carries the replies of
// many clients.
const smallOutput = 256 << 20

// limitations describes the permissions and limits of a server that restrict the cluster.
func limitations(addr string, c redis.Capabilities) []string {
	var list []string
	add := func(format string, args ...any) {
		list = append(list, fmt.Sprintf("%s "+format, append([]any{addr}, args...)...))
	}
	for _, need := range []struct {
		use  redis.Use
		then string
	}{
		{redis.UseFailover, "it cannot take part in a failover"},
		{redis.UseConfig, "its role does not survive a restart"},
		{redis.UseMove, "slots cannot be migrated from or to it"},
		{redis.UseFollow, "slots are migrated from it a few at a time, and requests are paused while keys are copied"},
	} {
		if rights := c.Lacks(need.use); rights != "" {
			add("denies its ACL user the permissions %s: %s; %s grants all required permissions", rights, need.then, redis.UserRule)
		}
	}
	if c.OutputLimit > 0 && c.OutputLimit < smallOutput {
		add("closes connections with %s of unread replies (client-output-buffer-limit normal), and many clients share one connection: run CONFIG SET client-output-buffer-limit \"normal 0 0 0\"", bytesize.Format(c.OutputLimit))
	}
	return list
}

// attachWarnings returns the warnings to show when a server is attached.
func attachWarnings(addr string, c redis.Capabilities) []string {
	return append(limitations(addr, c), sentinelWarnings(addr, c)...)
}

// sentinelWarnings warns if Sentinels monitor a server, because their failovers would conflict with the cluster's.
func sentinelWarnings(addr string, c redis.Capabilities) []string {
	if c.Sentinels == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s is monitored by Sentinels (%d), whose failovers conflict with the cluster's; on each Sentinel, run redis-cli -p 26379 SENTINEL REMOVE name (SENTINEL MASTERS shows the name)",
		addr, c.Sentinels)}
}

// differences describes the settings in which a replica differs from its master and that would affect clients after its promotion.
func differences(addr string, c redis.Capabilities, masterAddr string, m redis.Capabilities) []string {
	var list []string
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	if c.Version == "" || m.Version == "" {
		return nil
	}
	switch {
	case c.Product != m.Product:
		add("%s is %s and its master %s is %s: their data formats may be incompatible", addr, c.VersionText(), masterAddr, m.VersionText())
	case c.OlderThan(m):
		add("%s (%s) is older than its master %s (%s) and may be unable to load the master's data", addr, c.VersionText(), masterAddr, m.VersionText())
	}
	if lacks := slices.DeleteFunc(slices.Clone(m.Modules), func(name string) bool { return slices.Contains(c.Modules, name) }); len(lacks) > 0 {
		add("%s lacks modules of its master %s: %s", addr, masterAddr, strings.Join(lacks, ", "))
	}
	if hasLowerLimit(c.Settings, m.Settings) {
		then := "it rejects writes earlier"
		if c.Evicts() {
			then = "it evicts keys earlier (" + c.Policy + ")"
		}
		add("%s has maxmemory %s and its master %s has %s: once promoted, %s", addr, limitText(c.MaxMemory), masterAddr, limitText(m.MaxMemory), then)
	} else if c.Evicts() && !m.Evicts() {
		add("%s evicts keys when it is full (%s), but its master %s does not (%s)", addr, c.Policy, masterAddr, m.Policy)
	}
	if !c.Known || !m.Known {
		return list
	}
	if c.Databases < m.Databases {
		add("%s has %d databases and its master %s has %d: writes to the missing ones break replication", addr, c.Databases, masterAddr, m.Databases)
	}
	if c.Durable == redis.DurableNo && m.Durable == redis.DurableYes {
		add("%s has persistence disabled, unlike its master %s (save, appendonly)", addr, masterAddr)
	}
	if c.MinReplicas > m.MinReplicas {
		add("once promoted, %s rejects writes with fewer than %d replicas (min-replicas-to-write), while its master %s requires %d", addr, c.MinReplicas, masterAddr, m.MinReplicas)
	}
	if c.Backlog < m.Backlog {
		add("%s has repl-backlog-size %s and its master %s has %s: once it is promoted, shorter disconnections cause a full resynchronization", addr, bytesize.Format(c.Backlog), masterAddr, bytesize.Format(m.Backlog))
	}
	return list
}

// hasLowerLimit reports whether c has a lower maxmemory than m.
func hasLowerLimit(c, m redis.Settings) bool {
	return c.MaxMemory > 0 && (m.MaxMemory == 0 || c.MaxMemory < m.MaxMemory)
}

// limitText formats a maxmemory value.
func limitText(bytes int64) string {
	if bytes == 0 {
		return "0 (no limit)"
	}
	return bytesize.Format(bytes)
}

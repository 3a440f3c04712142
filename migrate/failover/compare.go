package failover

import (
	"fmt"
	"slices"
	"strings"

	"codis/migrate/redis"
)

// smallOutput is the output limit of normal clients below which a server may close connections of nodes: each of them has
// the replies of many clients.
const smallOutput = 256 << 20

// doubts lists what a server forbids or limits that the cluster needs.
func doubts(addr string, c redis.Capabilities) []string {
	var list []string
	add := func(format string, args ...any) {
		list = append(list, fmt.Sprintf("%s "+format, append([]any{addr}, args...)...))
	}
	for _, need := range []struct {
		use  redis.Use
		then string
	}{
		{redis.UseFailover, "it can't be replaced or promoted when a master fails"},
		{redis.UseConfig, "its role is not kept over a restart"},
		{redis.UseMove, "slots can't move from or to it"},
		{redis.UseFollow, "slots leave it a few at a time, and clients wait while their keys are copied"},
	} {
		if rights := c.Lacks(need.use); rights != "" {
			add("does not give its user the rights %s: %s; %s gives all that are needed", rights, need.then, redis.UserRule)
		}
	}
	if c.OutputLimit > 0 && c.OutputLimit < smallOutput {
		add("closes connections with %s of unread replies (client-output-buffer-limit normal), and many clients share one: CONFIG SET client-output-buffer-limit \"normal 0 0 0\"", sizeText(c.OutputLimit))
	}
	return list
}

// remarks are what to say of a server that is attached.
func remarks(addr string, c redis.Capabilities) []string {
	return append(doubts(addr, c), watched(addr, c)...)
}

// watched warns of Sentinels, which would give the group another master behind the cluster's back.
func watched(addr string, c redis.Capabilities) []string {
	if c.Sentinels == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s is watched by Sentinels (%d), which promote replicas behind the cluster's back; at each of them: redis-cli -p 26379 SENTINEL REMOVE name (SENTINEL MASTERS has the name)",
		addr, c.Sentinels)}
}

// differences lists what a replica has set otherwise than its master, so that clients would notice its promotion.
func differences(addr string, c redis.Capabilities, masterAddr string, m redis.Capabilities) []string {
	var list []string
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	if c.Version == "" || m.Version == "" {
		return nil
	}
	switch {
	case c.Product != m.Product:
		add("%s is %s and its master %s is %s: they may not read each other's data", addr, c.VersionText(), masterAddr, m.VersionText())
	case c.OlderThan(m):
		add("%s (%s) is older than its master %s (%s): it may not be able to read its data", addr, c.VersionText(), masterAddr, m.VersionText())
	}
	if lacks := slices.DeleteFunc(slices.Clone(m.Modules), func(name string) bool { return slices.Contains(c.Modules, name) }); len(lacks) > 0 {
		add("%s lacks modules of its master %s: %s", addr, masterAddr, strings.Join(lacks, ", "))
	}
	if smaller(c.Settings, m.Settings) {
		then := "it refuses writes earlier"
		if c.Evicts() {
			then = "it deletes keys earlier (" + c.Policy + ")"
		}
		add("%s has maxmemory %s and its master %s has %s: once it is the master, %s", addr, limitText(c.MaxMemory), masterAddr, limitText(m.MaxMemory), then)
	} else if c.Evicts() && !m.Evicts() {
		add("%s deletes keys when it is full (%s), and its master %s does not (%s)", addr, c.Policy, masterAddr, m.Policy)
	}
	if !c.Known || !m.Known {
		return list
	}
	if c.Databases < m.Databases {
		add("%s has %d databases and its master %s has %d: writes to the missing ones break replication", addr, c.Databases, masterAddr, m.Databases)
	}
	if c.Durable == redis.DurableNo && m.Durable == redis.DurableYes {
		add("%s writes nothing to its disk, and its master %s does (save, appendonly)", addr, masterAddr)
	}
	if c.MinReplicas > m.MinReplicas {
		add("%s refuses writes with less than %d replicas once it is the master (min-replicas-to-write), its master %s with less than %d", addr, c.MinReplicas, masterAddr, m.MinReplicas)
	}
	if c.Backlog < m.Backlog {
		add("%s has repl-backlog-size %s and its master %s has %s: once it is the master, replicas have to copy everything after a shorter break", addr, sizeText(c.Backlog), masterAddr, sizeText(m.Backlog))
	}
	return list
}

// smaller says whether a server may hold less than another one.
func smaller(c, m redis.Settings) bool {
	return c.MaxMemory > 0 && (m.MaxMemory == 0 || c.MaxMemory < m.MaxMemory)
}

// limitText writes a value of maxmemory.
func limitText(bytes int64) string {
	if bytes == 0 {
		return "0 (no limit)"
	}
	return sizeText(bytes)
}

func sizeText(bytes int64) string {
	if bytes < 1<<20 {
		return fmt.Sprintf("%.0f KB", float64(bytes)/(1<<10))
	}
	return fmt.Sprintf("%.0f MB", float64(bytes)/(1<<20))
}

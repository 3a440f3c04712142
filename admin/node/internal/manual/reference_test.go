package manual_test

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/command"
)

const redisIntro = `# Redis commands

This page is generated from the proxy's command table. Other commands, such as those of modules, are
[learned from the servers](modules.md). A forwarded command also needs a server version that has it. See the [differences from Redis](guarantees.md#differences-from-redis).

## Support levels

| level | meaning |
|---|---|
| supported | Works without a hash tag. |
| same slot only | With several groups, all keys must be in one slot. Unless they share a hash tag, such as {user1}, they get a [co-location rule](colocation.md), or CROSSSLOT past its limits. |
| refused | Returns an error and leaves the connection open. Run administration commands directly on a server. |

The optional [cluster-mode port](clients.md#high-availability) also answers the CLUSTER commands that libraries use for discovery.

## Commands

| command | support | notes |
|---|---|---|
`

// TestManualHasRedisCommands generates redis.md from the command table.
func TestManualHasRedisCommands(t *testing.T) {
	t.Parallel()
	var rows []string
	for c := range command.Every() {
		parent, _, isSub := strings.Cut(c.Name, "|")
		// List a container command, such as CLIENT, by its subcommands, unless all of them are unsupported.
		if isSub && !command.Lookup([]byte(parent)).Supported() || len(c.Subs) > 0 && c.Supported() && !c.CheckArity(1) {
			continue
		}
		level, note := supportOf(c)
		rows = append(rows, fmt.Sprintf("| %s | %s | %s |\n", strings.ToUpper(strings.ReplaceAll(c.Name, "|", " ")), level, note))
	}
	slices.Sort(rows)
	checkGenerated(t, "redis", redisIntro+strings.Join(rows, ""))
}

func supportOf(c *command.Command) (level, note string) {
	switch {
	case !c.Supported():
		return "refused", ""
	case c.Policy == command.PolicySplit:
		return "supported", "Split by group; not atomic across groups"
	case c.Policy == command.PolicyBroadcast:
		return "supported", "Runs on every master"
	case c.Policy == command.PolicyExec:
		return "same slot only", "By default, a transaction of only reads, deletions, TTL changes and expiring strings is instead split by group, and [not atomic](guarantees.md#atomicity)"
	case c.Local == command.LocalEmptyArray, c.Local == command.LocalEmptyMap:
		return "supported", "Always returns an empty reply"
	case c.Local == command.LocalClientID:
		return "supported", "Unique across nodes and restarts"
	case c.Local == command.LocalClientList, c.Local == command.LocalClientKill, c.Local == command.LocalClientUnblock:
		return "supported", "Covers all nodes that hold a lease"
	case c.Local == command.LocalConfigSet:
		return "supported", "Only for `notify-keyspace-events`"
	case c.Policy == command.PolicyLocal, c.Policy == command.PolicyPublish:
		return "supported", ""
	case c.Policy == command.PolicyBlock && c.Last < 0: // BLPOP and the like pop from each key separately
		return "supported", "Keys may be in different slots"
	case regexp.MustCompile(`^[sz](inter|union|diff|rangestore)|^(pfcount|xread|msetex)$`).MatchString(c.Name):
		return "supported", "[Runs across groups](clients.md#commands-across-groups), with limits"
	case c.Name == "rename", c.Name == "renamenx", c.Name == "copy":
		return "same slot only", "Unless the names have [different IDs](clients.md#rename-across-groups), or both match a split rule"
	case c.HasKeys() && c.Key == 0:
		return "same slot only", ""
	}
	return "supported", ""
}

const metricsIntro = `# Metrics reference

Every node exports these metrics at /metrics on its HTTP port, along with the standard Go runtime and process metrics. Some series
appear only on the leader, or after the first event. This page is generated from a running node. See [Monitoring](monitoring.md) to collect them.
`

// TestManualHasAllMetrics generates metrics.md from a node that exports every metric.
func TestManualHasAllMetrics(t *testing.T) {
	t.Parallel()
	c := nodetest.NewClusterWithAllMetrics(t)

	types, rows := map[string]string{}, map[string]string{}
	nodetest.WaitFor(t, "a sample of every metric", func() (err error) {
		for _, family := range nodetest.CodisFamilies(nodetest.Families(t, c.Nodes[0])) {
			var labels []string
			for _, label := range family.Metric[0].Label {
				labels = append(labels, label.GetName())
			}
			name := family.GetName()
			types[name] = family.GetType().String()
			rows[name] = fmt.Sprintf("| `%s` | %s | %s |\n", name, strings.Join(labels, ", "), strings.ReplaceAll(family.GetHelp(), "|", `\|`))
		}
		require := func(_ string, args ...any) {
			if name := fmt.Sprint(args...); strings.HasPrefix(name, "codis_") && rows[name] == "" {
				err = errors.Join(err, fmt.Errorf("%s has no sample", name))
			}
		}
		require("", "codis_server_lag_bytes")
		nodetest.AddMetrics(t, c.Nodes[0].Metrics(), require)
		return err
	})
	sections := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		sections[types[name]] += rows[name]
	}
	page := metricsIntro
	for _, kind := range slices.Sorted(maps.Keys(sections)) {
		page += fmt.Sprintf("\n## %s%s metrics\n\n| metric | labels | description |\n|---|---|---|\n%s", kind[:1], strings.ToLower(kind[1:]), sections[kind])
	}
	checkGenerated(t, "metrics", page)
}

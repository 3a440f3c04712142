package warning

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/bytesize"
)

// Skew holds the load of the co-location rules, and of the cluster.
type Skew struct {
	// Groups is the number of groups with slots.
	Groups int
	Total  Load
	// Rules is indexed by group and rule name. A rule for objects has the load of its largest slot.
	Rules map[int]map[string]Load
}

// Load is an estimate of data and traffic.
type Load struct {
	Keys, Bytes int64
	PerSecond   float64
}

// A rule below these sizes is no burden for its group, whatever its share.
const (
	minSkewKeys      = 10_000
	minSkewBytes     = 16 << 20
	minSkewPerSecond = 1000
	minExcessBytes   = 4 << 20
)

// A master is short of memory above nearlyFull, and has room below hasRoom.
const hasRoom = 0.75

// skew warns about groups whose rules have outgrown them, or have most of the cluster's data or traffic.
func (c *collector) skew() {
	if c.Skew == nil {
		return
	}
	for _, group := range slices.Sorted(maps.Keys(c.Skew.Rules)) {
		loads := c.Skew.Rules[group]
		rules := slices.DeleteFunc(slices.Clone(c.State.Rules), func(r topology.Rule) bool { return loads[r.Name] == Load{} })
		slices.SortStableFunc(rules, func(a, b topology.Rule) int { return cmp.Compare(loads[b.Name].Bytes, loads[a.Name].Bytes) })
		if len(rules) > 0 && !c.outgrown(group, rules) {
			c.dominant(group, slices.DeleteFunc(rules, func(r topology.Rule) bool { return r.Auto == nil }))
		}
	}
}

// sumOf returns the load of rules in a group, and names the first ones.
func (c *collector) sumOf(group int, rules []topology.Rule) (sum Load, names string) {
	const shown = 3
	var list []string
	for i, r := range rules {
		one := c.Skew.Rules[group][r.Name]
		sum = Load{sum.Keys + one.Keys, sum.Bytes + one.Bytes, sum.PerSecond + one.PerSecond}
		if i < shown {
			list = append(list, r.Name)
		} else if i == shown {
			list = append(list, "...")
		}
	}
	return sum, strings.Join(list, ", ")
}

// usedShare returns the share of maxmemory that a group's master uses, or 0 if it has no limit.
func (c *collector) usedShare(group int) float64 {
	h := c.Servers[c.State.Groups[group].Master]
	if h.State != probe.StateUp || h.MaxMemory <= 0 {
		return 0
	}
	return float64(h.Counted) / float64(h.MaxMemory)
}

// outgrown warns if a group is short of memory because of its rules while another group has room, and reports whether it has warned.
// rules must be sorted by size, largest first.
func (c *collector) outgrown(group int, rules []topology.Rule) bool {
	h, least := c.Servers[c.State.Groups[group].Master], 1.0
	for other := range c.Skew.Rules {
		if c.Servers[c.State.Groups[other].Master].State == probe.StateUp {
			least = min(least, c.usedShare(other))
		}
	}
	sum, names := c.sumOf(group, rules)
	share := c.usedShare(group)
	if share <= nearlyFull || least >= hasRoom || float64(sum.Bytes) < (share-least)/4*float64(h.MaxMemory) {
		return false
	}
	effect := "evicts keys"
	if h.Policy == "noeviction" {
		effect = "rejects writes"
	}
	c.add(Problem{Level: LevelDegraded, Code: "colocation-full", Subject: Group(group), Group: group, Remedy: c.ruleRemedy(group, rules[0], sum),
		Cause: fmt.Sprintf("co-location rule %s keeps %s in group %d, which uses %.0f %% of its maxmemory and %s at the limit, while other groups have room",
			names, bytesize.Format(sum.Bytes), group, min(100, 100*share), effect)})
	return true
}

// dominant warns if automatic rules put most of the cluster's data or traffic in a group, or make it much larger than the others.
func (c *collector) dominant(group int, rules []topology.Rule) {
	sum, names := c.sumOf(group, rules)
	total, limit := c.Skew.Total, max(0.5, 1.5/float64(c.Skew.Groups))
	var parts []string
	note := func(what string, part, least, whole float64) {
		if part >= least && whole > 0 && part > limit*whole {
			parts = append(parts, fmt.Sprintf("%.0f%% of the %s", min(100, 100*part/whole), what))
		}
	}
	note("keys", float64(sum.Keys), minSkewKeys, float64(total.Keys))
	note("memory", float64(sum.Bytes), minSkewBytes, float64(total.Bytes))
	note("requests", sum.PerSecond, minSkewPerSecond, total.PerSecond)
	if parts != nil {
		c.add(Problem{Level: LevelNotice, Code: "colocation-skew", Subject: Group(group), Group: group, Remedy: c.ruleRemedy(group, rules[0], sum),
			Cause: fmt.Sprintf("automatic rule %s puts %s in group %d, so more groups hardly help", names, strings.Join(parts, " and "), group)})
	} else if excess := c.excessOf(group, sum); excess > 0 {
		c.add(Problem{Level: LevelNotice, Code: "colocation-skew", Subject: Group(group), Group: group, Remedy: c.ruleRemedy(group, rules[0], sum),
			Cause: fmt.Sprintf("automatic rule %s keeps %s in group %d, which is %d%% larger than the average", names, bytesize.Format(sum.Bytes), group, excess)})
	}
}

// excessOf returns the percentage by which a group is larger than the average, or 0 unless that exceeds colocate-max-share because of
// rules with the given load.
func (c *collector) excessOf(group int, rules Load) int64 {
	average, share := c.Skew.Total.Bytes/int64(max(c.Skew.Groups, 1)), int64(c.State.Settings.Int("colocate-max-share"))
	excess := c.Servers[c.State.Groups[group].Master].Memory - average
	if average == 0 || share == 100 || excess <= max(minExcessBytes, average*share/100) || rules.Bytes < excess/2 {
		return 0
	}
	return 100 * excess / average
}

// ruleRemedy returns the ways to relieve a group, given its largest rule and the load of all its rules.
func (c *collector) ruleRemedy(group int, largest topology.Rule, all Load) Remedy {
	remedy := Advise("give the servers more memory, or add hash tags to the keys that CODIS.COLOCATE LIST shows")
	if h := c.Servers[c.State.Groups[group].Master]; hasOtherData(h, all) {
		remedy = Advise("move the group's other slots away").Run(Cmd("CODIS.REBALANCE", "BY", "memory"))
	}
	if largest.Kind == topology.RulePin && largest.ServesTransactions() && c.State.Format >= topology.RuleKindsFormat {
		remedy = remedy.Or("if the transactions and scripts on the rule's keys need no atomicity", affinity.SplitCommand(c.State, largest))
	}
	return remedy.Or("if no application uses the rule's keys together", Cmd("CODIS.COLOCATE", "DEL", largest.Name, "SEPARATE"))
}

// hasOtherData reports whether a tenth of a master's keys are outside the rules that have the given load.
func hasOtherData(h probe.Health, ruled Load) bool { return h.Keys-ruled.Keys > h.Keys/10 }

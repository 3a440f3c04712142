package warning

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Skew holds the load of each automatic co-location rule by name, and of the cluster.
type Skew struct {
	// Groups is the number of groups with slots.
	Groups int
	Total  Load
	Rules  map[string]Load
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
)

// skew warns about a group whose automatic rules have most of the cluster's data or traffic.
func (c *collector) skew() {
	if c.Skew == nil {
		return
	}
	loads, names := map[int]Load{}, map[int][]string{}
	for _, r := range c.State.Rules {
		if one, ok := c.Skew.Rules[r.Name]; ok && r.Auto != nil {
			group := c.State.Slots[r.Slot].Group
			sum := loads[group]
			loads[group], names[group] = Load{sum.Keys + one.Keys, sum.Bytes + one.Bytes, sum.PerSecond + one.PerSecond}, append(names[group], r.Name)
		}
	}
	total, limit := c.Skew.Total, max(0.5, 1.5/float64(c.Skew.Groups))
	for _, group := range slices.Sorted(maps.Keys(loads)) {
		var parts []string
		note := func(what string, part, least, whole float64) {
			if part >= least && whole > 0 && part > limit*whole {
				parts = append(parts, fmt.Sprintf("%.0f%% of the %s", min(100, 100*part/whole), what))
			}
		}
		note("keys", float64(loads[group].Keys), minSkewKeys, float64(total.Keys))
		note("memory", float64(loads[group].Bytes), minSkewBytes, float64(total.Bytes))
		note("requests", loads[group].PerSecond, minSkewPerSecond, total.PerSecond)
		if parts != nil {
			c.add(Problem{Level: LevelNotice, Code: "colocation-skew", Subject: Group(group), Group: group,
				Cause: fmt.Sprintf("automatic rule %s puts %s in group %d, so more groups hardly help", strings.Join(names[group], ", "), strings.Join(parts, " and "), group),
				Remedy: Advise("CODIS.COLOCATE LIST shows which client needs it; give that application its own database or hash tags, " +
					"add narrower rules, or set transactions split for a cache; then delete the rule")})
		}
	}
}

package warning

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// alarms reports problems that the failover controller cannot fix.
func (c *collector) alarms() {
	for _, a := range c.Alarms {
		g := c.State.Groups[a.Group]
		if a.Code == "failover-blocked" && c.Servers[g.Master].State == probe.StateDown {
			continue // the server-down warning already gives the reason and the remedy
		}
		p := Problem{Level: LevelDegraded, Code: a.Code, Subject: Group(a.Group), Group: a.Group,
			Cause: fmt.Sprintf("group %d: %s", a.Group, a.Text), Evidence: a.Evidence(), Remedy: alarmRemedy(a)}
		if a.Code == "failover-blocked" { // the leader can reach the master, so do not suggest abandoning it
			p.Remedy = Remedy{Advice: a.Advice}
		}
		if a.Server != "" {
			p.Subject = Server(a.Server)
		}
		machine := c.outages[Server(cmp.Or(a.Server, g.Master))]
		switch {
		case a.Notice:
			p.Level, machine = LevelNotice, ""
		case c.owned[a.Group] > 0 && stopsMaster(a, g):
			p.Level = LevelCritical
		}
		c.addOutage(p, machine)
	}
}

func alarmRemedy(a failover.Alarm) Remedy {
	r := Remedy{Advice: a.Advice}
	for _, c := range a.Choices() {
		if c.Condition == "" {
			r = r.Run(c.Command)
		} else {
			r = r.Or(c.Condition, c.Command)
		}
	}
	return r
}

// keptCopies reports the nodes that have kept copies.
func (c *collector) keptCopies() {
	for _, id := range slices.Sorted(maps.Keys(c.Kept)) {
		if c.Kept[id] > 0 {
			c.add(Problem{Level: LevelNotice, Code: "kept-copy", Subject: Node(id),
				Cause:  fmt.Sprintf("node %s has kept the data of overwritten servers (copies: %d), which may include lost writes", id, c.Kept[id]),
				Remedy: Advise("the manual's page kept shows how to get keys back; CODIS.KEPT lists the copies, which expire after %v", c.State.Settings.Duration("kept-copy-max-age"))})
		}
	}
}

// journals reports the nodes whose journal reaches much less far back than journal-max-age.
func (c *collector) journals() {
	maxAge := c.State.Settings.Duration("journal-max-age")
	for _, id := range slices.Sorted(maps.Keys(c.Journals)) {
		switch j := c.Journals[id]; {
		case maxAge == 0:
		case j.Problem != "":
			c.add(Problem{Level: LevelNotice, Code: "journal-short", Subject: Node(id),
				Cause:  fmt.Sprintf("node %s cannot keep a journal of its servers: %s", id, j.Problem),
				Remedy: Advise("free disk space; the node's directories servers, journal and kept must be on one file system with hard links")})
		case j.Shortened != 0:
			c.add(Problem{Level: LevelNotice, Code: "journal-short", Subject: Node(id),
				Cause:  fmt.Sprintf("the journal of node %s reaches back only to %s, although journal-max-age is %v", id, time.UnixMilli(j.Shortened).UTC().Format(time.RFC3339), maxAge),
				Remedy: Advise("free disk space, raise kept-copy-max-bytes, or lower journal-max-age; CODIS.JOURNAL shows what each group has")})
		}
	}
}

// stopsMaster reports whether an alarm means that a group's master is not used, even if the server responds.
func stopsMaster(a failover.Alarm, g topology.Group) bool {
	return slices.Contains([]string{"failover-blocked", "master-restarted", "master-empty", "master-role"}, a.Code) ||
		a.Code == "foreign-data" && a.Server == g.Master
}

func (c *collector) masterUnused(g topology.Group) bool {
	return slices.ContainsFunc(c.Alarms, func(a failover.Alarm) bool { return a.Group == g.ID && stopsMaster(a, g) })
}

// hasAlarm reports whether a server, or its whole group, has an alarm.
func (c *collector) hasAlarm(group int, addr, code string) bool {
	return slices.ContainsFunc(c.Alarms, func(a failover.Alarm) bool {
		return a.Group == group && a.Code == code && (a.Server == addr || a.Server == "")
	})
}

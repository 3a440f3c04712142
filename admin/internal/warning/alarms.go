package warning

import (
	"cmp"
	"fmt"
	"slices"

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
		case c.owned[a.Group] > 0 && (stopsMaster(a, g) || a.Code == "failover-failed" && g.Promotion != nil): // a promotion holds requests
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

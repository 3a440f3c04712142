package warning

import (
	"fmt"
	"strings"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// troubleAdvice has the remedy for the machine of a server with a probe.Trouble.
var troubleAdvice = map[string]string{
	probe.TroubleDiskFailing: "free disk space, or repair the disk",
	probe.TroubleDiskSlow:    "check the disk, and what else uses it",
	probe.TroubleStalls:      "check its machine for swapping, CPU limits and a slow disk",
	probe.TroubleSave:        "free memory or disk space, and then run BGREWRITEAOF on it, or BGSAVE if it has no AOF",
	probe.TroubleCrashes:     "see its log; if it lacks memory, lower maxmemory or raise the limit",
	probe.TroubleClock:       "synchronize its machine's clock",
	probe.TroubleRefusing:    "close the connections that other programs have opened to it, or raise that limit",
	probe.TroubleAOF:         "find out what deleted them; its node has the AOF rewritten, and this problem ends after 10 minutes",
}

// troubles warns about a server that is sick. Only the leader has the nodes' reports, so a follower leaves this to it.
func (c *collector) troubles(g topology.Group, h probe.Health) {
	if c.Status.LeaderID != "" && c.Status.LeaderID != c.Status.ID {
		return
	}
	role := "the replica"
	if h.Addr == g.Master {
		role = "the master"
	}
	for _, t := range h.Troubles {
		p := Problem{Level: LevelDegraded, Code: t.Code, Subject: Server(h.Addr), Group: g.ID,
			Cause: fmt.Sprintf("%s of group %d, %s: %s", role, g.ID, h.Addr, t.Text), Remedy: Remedy{Advice: troubleAdvice[t.Code]}}
		if h.Addr == g.Master && t.Unfit() && g.Promotion == nil && h.State.Alive() {
			p.Remedy = c.withRelief(p.Remedy, g)
		}
		c.add(p)
	}
}

// withRelief adds what can be done about an unfit master without repairing it.
func (c *collector) withRelief(r Remedy, g topology.Group) Remedy {
	switch relief := failover.ReliefOf(c.State, g, c.Servers, c.Now); {
	case relief.Automatic:
		r.Advice += fmt.Sprintf("; the group switches over to %s automatically, which loses nothing", relief.Candidate)
	case relief.Candidate != "":
		r.Advice += fmt.Sprintf(", or switch over, which loses nothing and is not automatic because %s", relief.Why)
		r = r.Run(Cmd("CODIS.GROUP", "PROMOTE", g.ID, relief.Candidate))
	default:
		r.Advice += "; " + strings.TrimSuffix(relief.Why, ".")
	}
	return r
}

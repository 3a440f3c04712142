package migrate

import (
	"testing"

	"codis/raftstore/topology"
)

func TestMigrationWithDisabledCommands(t *testing.T) {
	t.Parallel()
	for _, rule := range []string{"-@scripting", "-dump", "-restore"} {
		t.Run(rule, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, layout{groups: 2})
			c.assign(1)
			want := c.fill(1, 200)
			permit := func(rule string) {
				c.master(1).Do(t, "ACL", "SETUSER", "default", rule)
				c.master(2).Do(t, "ACL", "SETUSER", "default", rule)
			}
			permit(rule)
			c.master(1).Do(t, "CONFIG", "SET", "maxmemory", "1")
			c.lead()
			c.waitDone(c.migrate(topology.JobOptions{}, c.all(1, 2)))
			permit("+@all")
			checkSame(t, "target", contents(t, c.master(2)), want)
		})
	}
}

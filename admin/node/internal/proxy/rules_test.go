package proxy_test

import (
	"fmt"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestToolsFollowRules checks that fsck, rescue, rebalancing, export and import place keys by the rules.
func TestToolsFollowRules(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	run := func(command string) resp.Reply { return nodetest.Do(t, c.Addr(0), strings.Fields(command)...) }
	nodetest.FillKeys(t, c.Addr(0), 200)
	job := run("CODIS.COLOCATE ADD jobs PREFIX key: GROUP 2").Text()
	resptest.WaitFor(t, "the job", func() bool { return strings.Contains(run("CODIS.JSON CODIS.JOB "+job).Text(), `"done"`) })
	for i := range 20 {
		one.Do(t, "SET", fmt.Sprint("key:stranded", i), "v")
	}
	run("CODIS.FSCK REPAIR RESCUE")
	two.Do(t, "SET", fence.QuarantineKey(1, []byte("key:1")), "outdated")
	nodetest.WantText(t, nodetest.Flat(run("CODIS.FSCK")), "1 keys that a rule job quarantined")
	two.Do(t, "SET", resptest.Keys(1, "orphan", func(slot int) bool { return slot < 500 })[0], "v")
	run("CODIS.FSCK REPAIR ORPHANS")
	if found := run("CODIS.FSCK"); len(found.Array) > 0 {
		t.Errorf("fsck finds %s", nodetest.Flat(found))
	}
	nodetest.WantText(t, run("CODIS.JSON CODIS.REBALANCE BY keys DRYRUN").Text(), `"slots":0`)
	run("SETRANGE key:stranded0 20000000 x")
	for _, key := range resptest.Keys(8, "other", func(slot int) bool { return slot > 511 }) {
		run("SETRANGE " + key + " 1000000 x")
	}
	nodetest.WantText(t, run("CODIS.JSON CODIS.REBALANCE DRYRUN").Text(), `"from":2,"to":1`)
	text := run("CODIS.EXPORT").Text()
	c.Stop(0)
	c = nodetest.NewCluster(t, 1)
	nodetest.Do(t, c.Addr(0), "CODIS.IMPORT", text)
	resptest.WaitFor(t, "the imported slots", func() bool {
		return strings.Contains(run("CODIS.JSON CODIS.COLOCATE LIST").Text(), `"keys":220`)
	})
}

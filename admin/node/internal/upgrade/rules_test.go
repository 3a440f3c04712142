package upgrade_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestObjectsKeepTheirSlots upgrades a rule for objects whose prefixes hash separately, and then joins them.
func TestObjectsKeepTheirSlots(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	nodes := nodetest.StartProcessesOf(t, format9.binary(t))
	addr := nodes[0].Addr
	nodetest.RelaxTimeouts(t, addr)
	do := func(line string) string { return nodetest.Flat(nodetest.Do(t, addr, strings.Fields(line)...)) }
	add := func(options string) {
		nodetest.WaitDone(t, addr, nodetest.Do(t, addr, strings.Fields("CODIS.COLOCATE ADD users SEPARATOR : PREFIX user: PREFIX tags: "+options)...).Int)
	}
	add("")
	var keys string
	for i := range 20 {
		do(fmt.Sprintf("MSET user:%d:a 1 tags:%[1]d 1", i))
		keys += fmt.Sprintf(" user:%d:a tags:%[1]d", i)
	}
	slots := do("CODIS.SLOT" + keys)
	upgrade(t, nodes[0])
	eachLeads(t, nodes[:2], func(leader string) {
		for i := range 3 {
			do(fmt.Sprintf("MSETNX %s-a:%d 1 %[1]s-b:%[2]d 1", leader, i))
			_, err := nodetest.DialNode(t, addr).Pipeline(t.Context(), []string{"MULTI"}, []string{"DEL", fmt.Sprint("doc:", i), fmt.Sprint("doc:", i, ":etag")}, []string{"EXEC"})
			nodetest.Must(t, err)
		}
	})
	if export := nodetest.ExportTopology(t, addr); strings.Contains(export, `"base"`) || strings.Contains(export, "doc:") {
		t.Errorf("a mixed cluster has the rules %s", export)
	}
	upgrade(t, nodes[1])
	upgrade(t, nodes[2])
	waitNewestFormat(t, addr)
	if got := do("CODIS.SLOT" + keys); got != slots {
		t.Errorf("got the slots %s, want %s", got, slots)
	}
	add("REPLACE")
	if nodetest.WantText(t, do("EXISTS"+keys), "40"); do("CODIS.SLOT tags:7") != do("CODIS.SLOT user:7:a") {
		t.Error("the replaced rule has not joined its prefixes")
	}
	nodetest.WantExit(t, 0, "", "backup", t.TempDir()+"/new", "--addr", addr)
	out, err := exec.Command(format9.binary(t), "backup", t.TempDir()+"/old", "--addr", addr).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "based-object") {
		t.Errorf("a command that would misplace the keys: got %v: %s", err, out)
	}
	nodetest.WaitDone(t, addr, nodetest.Do(t, addr, "CODIS.COLOCATE", "DEL", "users", "SEPARATE").Int)
	nodetest.WantText(t, do("EXISTS"+keys), "40")
}

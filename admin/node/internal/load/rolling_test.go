package load_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestRollingRestart restarts every node under load, including the leader. Clients must see closed connections but no errors.
func TestRollingRestart(t *testing.T) {
	resptest.Deadlines(t)
	nodes := nodetest.StartProcesses(t)
	addrs := nodetest.AddrsOfProcesses(nodes)
	nodetest.RelaxTimeouts(t, addrs[0])
	nodetest.Do(t, addrs[0], "CODIS.CONFIG", "SET", "drain-delay", "200ms")
	load := nodetest.StartRollingLoad(t, addrs)
	load.AwaitWrites(300)
	roll(t, load, nodes)
	load.VerifyRolling(addrs[1], len(nodes))
}

// TestRollingRestartDuringMigration restarts every node while a job runs. Each new leader must continue the job, and clients must
// see no errors.
func TestRollingRestartDuringMigration(t *testing.T) {
	resptest.Deadlines(t)
	nodes := nodetest.StartProcesses(t)
	addrs := nodetest.AddrsOfProcesses(nodes)
	for i := range 2000 { // keys for the job to copy
		nodetest.Do(t, addrs[i%3], "SET", fmt.Sprint("cold", i), "v")
	}
	nodetest.RelaxTimeouts(t, addrs[0])
	nodetest.Do(t, addrs[0], "CODIS.CONFIG", "SET", "drain-delay", "200ms")
	load := nodetest.StartRollingLoad(t, addrs)
	load.AwaitWrites(300)
	job := fmt.Sprint(nodetest.Do(t, addrs[0], "CODIS.MIGRATE", "0", "511", "2", "KEYS", "20").Int)
	phases := func() string { return nodetest.Flat(nodetest.Do(t, addrs[0], "CODIS.SLOTS")) }
	nodetest.WaitFor(t, "migrating slots", func() error {
		return nodetest.Lacks(phases(), "migrating")
	})
	roll(t, load, nodes)
	nodetest.WantText(t, phases(), "migrating")
	nodetest.Do(t, addrs[0], "CODIS.JOB", job, "LIMIT", "KEYS", "0")
	nodetest.WaitFor(t, "the end of the job", func() error {
		return nodetest.Lacks(nodetest.Flat(nodetest.Do(t, addrs[0], "CODIS.JOB", job)), "state done")
	})
	load.VerifyRolling(addrs[1], len(nodes))
	if findings := nodetest.Do(t, addrs[0], "CODIS.FSCK"); len(findings.Array) > 0 {
		t.Error(nodetest.Flat(findings))
	}
	for i := range 2000 {
		nodetest.WantGet(t, addrs[i%3], fmt.Sprint("cold", i), "v")
	}
}

// roll restarts the nodes one at a time.
func roll(t *testing.T, l *nodetest.Load, nodes []*nodetest.Process) {
	t.Helper()
	for _, p := range nodes {
		stopGracefully(t, p)
		l.AwaitWrites(300)
		p.Start(t)
		p.WaitServes(t)
		l.AwaitWrites(300)
	}
}

// stopGracefully sends SIGTERM and requires a clean shutdown.
func stopGracefully(t *testing.T, p *nodetest.Process) {
	t.Helper()
	begin := time.Now()
	p.Stop(nodetest.Within(t, nodetest.Timeout))
	if log := p.Log(t); !strings.Contains(log, "msg=stopped") {
		t.Errorf("%s did not stop gracefully:\n%s", p.Name(), log)
	}
	t.Logf("%s stopped in %v", p.Name(), time.Since(begin).Round(time.Millisecond))
}

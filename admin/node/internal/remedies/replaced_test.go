package remedies_test

import (
	"syscall"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func deletedUserRecovered(t *testing.T) *operator {
	nodes := nodetest.StartProcesses(t)
	returning, stale := nodes[0], nodes[2]
	nodetest.Form(t, []string{returning.Addr}, []string{resptest.StartRedis(t).Addr})
	o := (&operator{t: t, addr: returning.Addr}).fill()
	o.admin("CODIS.USER SET former on >pw role:admin")
	o.admin("CODIS.USER SET demoted on >pw role:admin")
	o.admin("CODIS.USER SET kept on >pw")
	nodetest.WaitText(t, stale.Addr, "CODIS.HISTORY", "user kept")
	stale.Stop(nodetest.Within(t, nodetest.Timeout))
	nodetest.Retry(t, o.addr, "CODIS.USER", "DELETE", "former")
	o.admin("CODIS.USER SET demoted role:none")
	o.admin("CODIS.USER SET kept >other")
	returning.Stop(nodetest.Within(t, nodetest.Timeout))
	nodes[1].Kill()
	nodetest.WantExit(t, 0, "", "recover", "--yes", "--dir", stale.Dir)
	nodetest.WantExit(t, 0, "", "node", "reset", "--yes", "--dir", returning.Dir)
	stale.Start(t)
	returning.Start(t)
	returning.WaitLease(t)
	nodetest.AwaitWarning(t, o.addr, "credentials-rolled-back", "user demoted had been changed", "user kept")
	o.admin("CODIS.USER SET demoted off") // not the change that was lost
	o.admin("CODIS.USER SET kept")
	nodetest.AwaitWarning(t, o.addr, "credentials-rolled-back", "user demoted")
	o.admin("CODIS.USER SET demoted on role:none")
	return o
}

func successorLost(t *testing.T) *operator {
	servers := []*resptest.Server{resptest.StartRedis(t, "--repl-diskless-sync-delay", "0"), resptest.StartRedis(t)}
	east := nodetest.StartProcess(t, "e1", "--site", "east")
	east.WaitLease(t)
	nodetest.Form(t, []string{east.Addr}, []string{servers[0].Addr})
	west := nodetest.StartProcess(t, "w1", "--site", "west", "--join", east.Addr)
	west.WaitLease(t)
	o := (&operator{t: t, addr: east.Addr}).fill()
	o.admin("CODIS.SITE STANDBY west")
	o.admin("CODIS.GROUP ATTACH 1 %s SITE west", servers[1].Addr)
	nodetest.WaitText(t, west.Addr, "CODIS.JSON CODIS.SITES", `"connected":true`)
	resptest.Freeze(t, east.PID())
	servers[0].Pause(t) // otherwise the promotion is a switchover
	nodetest.WaitFor(t, "the takeover", func() error {
		_, err := nodetest.Try(t, west.Addr, "CODIS.SITE", "PROMOTE", "west", "FORCE")
		return err
	})
	west.WaitServes(t)
	west.Kill()
	servers[0].Continue(t)
	nodetest.Must(t, east.Signal(syscall.SIGCONT))
	return o
}

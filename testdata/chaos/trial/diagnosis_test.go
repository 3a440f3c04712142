package trial

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// TestDiagnosis checks that the finding for a stuck cluster has enough detail to identify the cause.
func TestDiagnosis(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	l, err := lab.New("scene")
	if err != nil {
		t.Fatal(err)
	}
	o := DefaultOptions()
	o.Nodes, o.Groups, o.Failover = 1, 2, false
	if o.Codis, err = l.BuildCodis(t.Context()); err != nil {
		t.Fatal(err)
	}
	tr := &trial{opt: o, rec: newRecorder(io.Discard)}
	tr.site, err = newSite(t.Context(), o, l)
	t.Cleanup(func() {
		tr.site.close()
		l.Close(false)
	})
	if err != nil {
		t.Fatal(err)
	}
	dead, replica := tr.site.groups[1].servers[0], tr.site.groups[1].servers[1]
	dead.Kill()
	resptest.WaitFor(t, "the replica to diverge", func() bool { // the node may demote the server again at any moment
		mustDo(t, tr, replica, "REPLICAOF", "NO", "ONE")
		_, err := tr.site.send(t.Context(), replica, "SET", "k", strings.Repeat("v", 1000))
		return err == nil
	})
	host, port, _ := net.SplitHostPort(dead.proxyAddr)
	mustDo(t, tr, replica, "REPLICAOF", host, port)
	want := []string{ // the server behind the proxy is reported as down, or briefly as busy
		"server-down the master of group 2, s2a, is ",
		"group 2, epoch ", "master s2a, promotion [], would fail over: no: s2b: its replication ID", "    s2a: master, ", "    s2b: replica, ",
		"s1a says: master of 1; replid ", "s1b says: replica of s1a, link up (for -s)", "s2a: INFO replication: ", "s2b says: replica of s2a, link down (for ",
		"CODIS.HISTORY\n", "group 2: its master s2a is down", ": setting ", "group 2 added",
	}
	text := ""
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline) && (text == "" || lacks(text, want) != ""); lab.Sleep(t.Context(), 200*time.Millisecond) {
		text = strings.Join(tr.diagnose(t.Context()), "\n")
	}
	if missing := lacks(text, want); missing != "" {
		t.Errorf("it lacks %q:\n%s", missing, text)
	}
	tr.stuck("no rest")
	if f := tr.rec.findings; len(f) != 1 || f[0].Kind != Wrong || lacks(strings.Join(f[0].History, "\n"), want) != "" {
		t.Errorf("got %+v", f)
	}
}

// lacks returns the first piece that is missing from text, or "".
func lacks(text string, pieces []string) string {
	for _, piece := range pieces {
		if !strings.Contains(text, piece) {
			return piece
		}
	}
	return ""
}

func mustDo(tb testing.TB, t *trial, m *member, cmd ...string) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), adminTimeout)
	defer cancel()
	if _, err := t.site.send(ctx, m, cmd...); err != nil {
		tb.Fatal(err)
	}
}

package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/internal/scripts"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestServerWideCommandsInTransaction covers COMMANDS T6 on a single group.
func TestServerWideCommandsInTransaction(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{}, "flush-commands", "yes")
	p, sha := &pair{t, dialWire(t, r), dialAddr(t, resptest.StartRedis(t).Addr)}, scripts.SHA([]byte("return(7)"))
	servers[0].Do(t, "SET", fence.HeartbeatKey, "1")
	for line := range strings.SplitSeq("MULTI;RANDOMKEY;SET a 1;DBSIZE;KEYS *;RANDOMKEY;SCAN 0;SCAN x;SCAN 0 MATCH b* COUNT 5;SCAN 0 BAD 1;"+
		"SCRIPT LOAD return(7);SCRIPT EXISTS "+sha+";EVALSHA "+sha+" 0;SELECT 1;SET b 1;KEYS *;FLUSHDB;DBSIZE;SELECT 0;DBSIZE;EXEC;"+
		"WATCH a;MULTI;FLUSHALL;GET a;EXEC;EVALSHA "+sha+" 0", ";") {
		p.same(strings.Fields(line)...)
	}
	p.same("MULTI")
	p.same("INFO", "server")
	p.same("ECHO", "last")
	if got := p.routed.do("EXEC"); !strings.Contains(got, "tcp_port:"+r.Addr()[strings.LastIndexByte(r.Addr(), ':')+1:]) || !strings.HasSuffix(got, bulk("last")) {
		t.Errorf("got %q, want the node's INFO", got)
	}
}

// TestScanContinuesOutsideTransaction checks that cursors are the same inside and outside MULTI (COMMANDS T6).
func TestScanContinuesOutsideTransaction(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{}, "flush-commands", "yes", "transactions", "one-slot")
	w := dialWire(t, r)
	w.wantPart("OK", "MULTI")
	w.wantPart("run CODIS.COLOCATE ADD db0 DB 0", "SCAN 0")
	w.wantPart("EXECABORT", "EXEC")
	setRules(r, topology.Rule{Name: "all", DB: new(0), Slot: 900})
	fill := []string{"MSET"}
	for i := range 5000 {
		fill = append(fill, fmt.Sprint("k", i), "v")
	}
	w.wantReply(okText, fill...)
	found := map[string]bool{}
	for i, cursor := 0, "0"; i == 0 || cursor != "0" && i < 100; i++ {
		var page resp.Reply
		if i%2 == 0 {
			w.wantPart("OK", "MULTI")
			w.wantPart("QUEUED", "SCAN", cursor)
			all, _, _ := resp.ParseReply([]byte(w.do("EXEC")))
			page = all.Array[0]
		} else {
			page, _, _ = resp.ParseReply([]byte(w.do("SCAN", cursor)))
		}
		cursor = page.Array[0].Text()
		for _, key := range page.Array[1].Strings() {
			found[key] = true
		}
	}
	if len(found) != 5000 {
		t.Errorf("found %d keys, want 5000", len(found))
	}
	w.wantPart("OK", "MULTI")
	w.wantPart("QUEUED", "FLUSHDB")
	w.wantPart("QUEUED", "DBSIZE")
	w.wantReply("*2\r\n+OK\r\n:0\r\n", "EXEC")
}

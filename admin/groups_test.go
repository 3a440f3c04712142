package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate/failover"
	"codis/migrate/keyspace"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// TestAttachFailsOnlyIfMasterChanged checks that a new replication ID during the initial sync does not fail an attach, while a
// restarted master does.
func TestAttachFailsOnlyIfMasterChanged(t *testing.T) {
	for _, tt := range []struct {
		name  string
		runID string
		want  string
	}{
		{"another replication ID", "run7000", "127.0.0.1:7001 is an empty master and becomes a replica of 127.0.0.1:7000"},
		{"another process", "run9999", "STALE"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			servers := admintest.NewServers()
			c := newCluster(t, servers)
			send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
			servers.Following = func() {
				srv := topology.Server{Addr: "127.0.0.1:7000", Version: "7.0.15", RunID: tt.runID, ReplID: "another"}
				if err := c.Apply(topology.Command{Body: topology.ServerUpdate{Group: 1, Server: srv}}).Err(); err != nil {
					t.Error(err)
				}
			}
			r := send(t, c.nodes["n1"], "CODIS.GROUP ATTACH 1 127.0.0.1:7001")
			got := ""
			switch {
			case r.Err() != nil:
				got, _, _ = strings.Cut(r.Err().Error(), " ")
			case len(r.Array) > 1:
				got = r.Array[1].Text()
			}
			if got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// TestGroupChangesRetryAfterConcurrentUpdate checks that a group change succeeds despite concurrent server updates by the leader,
// and preserves those updates.
func TestGroupChangesRetryAfterConcurrentUpdate(t *testing.T) {
	for _, command := range []string{
		"CODIS.GROUP ATTACH 1 127.0.0.1:7002",
		"CODIS.GROUP DETACH 1 127.0.0.1:7001",
		"CODIS.GROUP AUTH 1 \"\"",
		"CODIS.GROUP ZONE 1 127.0.0.1:7000 here",
	} {
		t.Run(command, func(t *testing.T) {
			c := newCluster(t, admintest.NewServers())
			send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000 127.0.0.1:7001")
			records := 3
			c.nodes["n1"].Proposing = func() {
				if records--; records < 0 {
					return
				}
				srv := topology.Server{Addr: "127.0.0.1:7000", Version: "7.0.15", RunID: "run7000", ReplID: fmt.Sprint("history", records)}
				if err := c.Apply(topology.Command{Body: topology.ServerUpdate{Group: 1, Server: srv}}).Err(); err != nil {
					t.Error(err)
				}
			}
			if r := send(t, c.nodes["n1"], command); r.Err() != nil {
				t.Fatal(r.Err())
			}
			if got := c.nodes["n1"].State().Groups[1].Servers[0].ReplID; got != "history0" {
				t.Errorf("the master's replication ID is %q, want the last that was recorded", got)
			}
		})
	}
}

func TestRejectedAttachReportsReconfiguredServer(t *testing.T) {
	for command, meanwhile := range map[string]topology.Body{
		"CODIS.GROUP ATTACH 1 127.0.0.1:7001":             topology.GroupDel{ID: 1},
		"CODIS.GROUP ADD 2 127.0.0.1:7000 127.0.0.1:7001": topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: "127.0.0.1:7003"}}},
	} {
		c := newCluster(t, admintest.NewServers())
		if strings.Contains(command, "ATTACH") {
			send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
		}
		c.nodes["n1"].Proposing = func() { c.Apply(topology.Command{Body: meanwhile}) }
		if err := send(t, c.nodes["n1"], command).Err(); err == nil || !strings.Contains(err.Error(), "(127.0.0.1:7001 has been made a replica of 127.0.0.1:7000)") {
			t.Errorf("%s: %v", command, err)
		}
	}
}

// TestRemovedReplicasAreReleased checks that replicas that leave a group get their replication credentials back, and that a failure
// to restore them is reported.
func TestRemovedReplicasAreReleased(t *testing.T) {
	for _, tt := range []struct {
		command []string
		err     error
		want    []string
		text    string
	}{
		{[]string{"CODIS.GROUP DETACH 1 127.0.0.1:7001"}, nil, []string{"127.0.0.1:7001"}, ""},
		{[]string{"CODIS.GROUP DETACH 1 127.0.0.1:7001"}, errors.New("it is away"), []string{"127.0.0.1:7001"}, "(it is away)"},
		{[]string{"CODIS.GROUP DEL 1"}, nil, []string{"127.0.0.1:7001", "127.0.0.1:7002"}, ""},
		{[]string{"CODIS.ASSIGN 0 1023 1", "CODIS.GROUP DEL 1"}, nil, nil, ""},
	} {
		t.Run(strings.Join(tt.command, ", "), func(t *testing.T) {
			servers := admintest.NewServers()
			servers.ReleaseErr = tt.err
			c := newCluster(t, servers)
			send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000 127.0.0.1:7001 127.0.0.1:7002")
			var last resp.Reply
			for _, command := range tt.command {
				last = send(t, c.nodes["n1"], command)
			}
			if !slices.Equal(servers.Released, tt.want) || !strings.Contains(allText(last), tt.text) {
				t.Errorf("released %q, reply %s", servers.Released, allText(last))
			}
		})
	}
}

func TestGroupChangeRetriesAreBounded(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
	attempts := 0
	c.nodes["n1"].Proposing = func() {
		attempts++
		c.Apply(topology.Command{Body: topology.ServerUpdate{Group: 1, Server: topology.Server{Addr: "127.0.0.1:7000", Zone: fmt.Sprint("z", attempts)}}})
	}
	if r := send(t, c.nodes["n1"], "CODIS.GROUP ZONE 1 127.0.0.1:7000 here"); r.Err() == nil || !strings.HasPrefix(r.Err().Error(), "STALE") || attempts != maxGroupAttempts {
		t.Errorf("after %d attempts: %v", attempts, r.Err())
	}
}

// TestAttachRepliesDuringSlowSync checks that a replica whose sync outlasts the timeout is still added, and that the reply reports
// its progress.
func TestAttachRepliesDuringSlowSync(t *testing.T) {
	servers := admintest.NewServers()
	servers.Copying = map[string]redis.Replication{"127.0.0.1:7001": {SyncRead: 30, SyncTotal: 100}, "127.0.0.1:7003": {SyncRead: 7}}
	c := newCluster(t, servers)
	c.nodes["n1"].ops.cfg.AttachTimeout = 200 * time.Millisecond
	send(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
	for command, want := range map[string]string{
		"CODIS.GROUP ATTACH 1 127.0.0.1:7001":             "127.0.0.1:7001 is still syncing from 127.0.0.1:7000 (30 of 100 bytes)",
		"CODIS.GROUP ADD 2 127.0.0.1:7002 127.0.0.1:7003": "127.0.0.1:7003 is still syncing from 127.0.0.1:7002 (7 bytes so far)",
	} {
		r := send(t, c.nodes["n1"], command)
		if r.Err() != nil || len(r.Array) != 3 || !strings.HasPrefix(r.Array[2].Text(), want) {
			t.Errorf("%s: got %v %v, want a note %q", command, r.Array, r.Err(), want)
		}
	}
	for id := 1; id <= 2; id++ {
		if n := len(c.nodes["n1"].State().Groups[id].Servers); n != 2 {
			t.Errorf("group %d has %d servers, want both", id, n)
		}
	}
}

// allText concatenates the text of a reply and of its nested elements.
func allText(r resp.Reply) string {
	text := r.Text()
	for _, part := range r.Array {
		text += "\n" + allText(part)
	}
	return text
}

func TestNoFailoverWithoutLeader(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	c.MustApply(t, topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "a:1"}}})
	for leader, want := range map[string]string{"n1": "no: it has no replica", "": "no: there is no leader"} {
		c.Leader = leader
		if got := fmt.Sprint(c.mustSend(t, "CODIS.GROUPS").Array[0].Strings()); !strings.Contains(got, want) {
			t.Errorf("leader %q: %s, want %q", leader, got, want)
		}
	}
}

// TestPromoteAndReplace checks that a follower forwards both commands to the leader, and relays their notes and errors.
func TestPromoteAndReplace(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	c.MustApply(t, topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "a:1"}}})
	promoter := c.promoter
	promoter.Result = failover.Result{Pause: 42 * time.Millisecond, LostBytes: 7, Note: "7 bytes\r\nare lost"}
	promoter.Alarm = []failover.Alarm{{Group: 1, Code: "failover-blocked", Text: "group 1: its master is down"}}
	if got := c.mustSend(t, "CODIS.GROUP", "PROMOTE", "1", "a:2", "FORCE").Strings(); fmt.Sprint(got) != "[OK requests were paused for 42 ms 7 bytes are lost]" {
		t.Errorf("got %q", got)
	}
	if got := c.mustSend(t, "CODIS.JSON", "CODIS.GROUP", "PROMOTE", "1", "a:2").Text(); !strings.Contains(got, `"pause_ms":42,"lost_bytes":7`) {
		t.Errorf("got %s", got)
	}
	if got := c.send(t, "CODIS.GROUP", "REPLACE", "1", "a:3"); got.Err() == nil || !strings.HasPrefix(got.Text(), "BADARG") {
		t.Errorf("without FORCE: %v", got.Text())
	}
	c.mustSend(t, "CODIS.GROUP", "REPLACE", "1", "a:3", "FORCE")
	for refusal, command := range map[string][]string{
		"NOGROUP": {"CODIS.GROUP", "PROMOTE", "9", "a:2"},
		"BADARG":  {"CODIS.GROUP", "PROMOTE", "1", "nowhere"},
	} {
		if got := c.send(t, command...); !strings.HasPrefix(got.Text(), refusal) {
			t.Errorf("%v: %s", command, got.Text())
		}
	}
	promoter.Err = errors.New("server a:2 can't be promoted: it is down")
	if got := c.send(t, "CODIS.GROUP", "PROMOTE", "1", "a:2"); !strings.HasPrefix(got.Text(), "SERVER server a:2") {
		t.Errorf("a refusal: %s", got.Text())
	}
	if len(promoter.Calls) != 4 || !strings.HasPrefix(promoter.Calls[0], "promote 1 a:2 true by ") || promoter.Calls[2] != "replace 1 a:3" {
		t.Errorf("calls %q", promoter.Calls)
	}
	if got := c.mustSend(t, "CODIS.INFO").Text(); !strings.Contains(got, "its master is down") {
		t.Errorf("no alarm in %s", got)
	}
	row := c.mustSend(t, "CODIS.GROUPS").Array[0].Strings()
	if !strings.Contains(strings.Join(row, " "), "failover no: it has no replica") {
		t.Errorf("row %q", row)
	}
}

// TestLossText checks that the most recent loss is reported with its timestamp.
func TestLossText(t *testing.T) {
	losses := []topology.Loss{{Epoch: 3, From: "a:1", Bytes: 9}, {Epoch: 7, From: "a:2", At: 1_797_000_000_000, Bytes: 5}, {Epoch: 9, From: "a:1"}}
	if got, want := lossText(losses, lossProven), Text("promotion 7, replacing a:2 (2026-12-11T14:40:00Z): 5 bytes of writes"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := lossText(losses[2:], lossProven); got != "" {
		t.Errorf("nothing was lost, but: %q", got)
	}
}

// TestNewGroupsGetFunctions checks that a group receives the other groups' function libraries when it is added or gets its first
// slots, and that a failure only adds a warning.
func TestNewGroupsGetFunctions(t *testing.T) {
	servers := admintest.NewServers()
	servers.Functions = map[int]string{1: "one", 2: "two"}
	c := newCluster(t, servers)
	notes := func(command string) string {
		t.Helper()
		r := send(t, c.nodes["n1"], command)
		if r.Err() != nil {
			t.Fatal(r.Err())
		}
		text := r.Text()
		for _, line := range r.Array {
			text += "\n" + line.Text()
		}
		return text
	}
	for _, step := range []struct {
		command    string
		want, none string
		err        error
	}{
		{command: "CODIS.GROUP ADD 1 127.0.0.1:7000", none: "group 1:"}, // no other group exists yet
		{command: "CODIS.GROUP ADD 2 127.0.0.1:7001", want: "group 2: function libraries: two"},
		{command: "CODIS.ASSIGN 0 9 1", want: "group 1: function libraries: one", none: "group 2"},
		{command: "CODIS.ASSIGN 10 19 1", none: "one"},
		{command: "CODIS.ASSIGN AUTO", want: "group 2: function libraries: two", none: "group 1:"},
		{command: "CODIS.GROUP ADD 3 127.0.0.1:7002", want: "warning: group 3: function libraries of other groups could not be loaded: no answer", err: errors.New("no answer")},
	} {
		servers.FunctionsErr = step.err
		got := notes(step.command)
		if !strings.Contains(got, step.want) || step.none != "" && strings.Contains(got, step.none) {
			t.Errorf("%s: got %q, want %q and not %q", step.command, got, step.want, step.none)
		}
	}
}

func TestSlowOrphanScanDoesNotStarveOtherGroups(t *testing.T) {
	c := newAssignedCluster(t)
	ops := c.nodes["n1"].ops
	ops.cfg.CountTimeout = 50 * time.Millisecond
	ops.cfg.Redis.InspectKeys = func(ctx context.Context, q keyspace.Question) (keyspace.Findings, error) {
		if q.Target.Addr == "127.0.0.1:7000" {
			<-ctx.Done()
			return keyspace.Findings{Foreign: keyspace.Count{Keys: 5, Example: `"a"`}, Partial: true}, nil
		}
		return keyspace.Findings{Foreign: keyspace.Count{Keys: 7, Example: `"b"`}}, ctx.Err()
	}
	var done Notes
	ops.noteAllOrphans(t.Context(), &done, c.Table)
	want := []string{
		`warning: group 1: its master 127.0.0.1:7000 holds at least 5 keys in slots that other groups own, such as "a": clients cannot reach them; CODIS.FSCK REPAIR RESCUE moves them to their owners`,
		`warning: group 2: its master 127.0.0.1:7001 holds about 7 keys in slots that other groups own, such as "b": clients cannot reach them; CODIS.FSCK REPAIR RESCUE moves them to their owners`,
	}
	if !slices.Equal([]string(done.Notes), want) {
		t.Errorf("got %q", done.Notes)
	}
}

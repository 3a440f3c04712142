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

// TestAttachWhileTheLeaderRecords: what the leader records of a group's master while a
// replica copies its data is no reason to refuse the replica, but another master is.
func TestAttachWhileTheLeaderRecords(t *testing.T) {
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
			ask(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
			servers.Following = func() {
				srv := topology.Server{Addr: "127.0.0.1:7000", Version: "7.0.15", RunID: tt.runID, ReplID: "another"}
				if err := c.Apply(topology.Command{Body: topology.ServerUpdate{Group: 1, Server: srv}}).Err(); err != nil {
					t.Error(err)
				}
			}
			r := ask(t, c.nodes["n1"], "CODIS.GROUP ATTACH 1 127.0.0.1:7001")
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

// TestChangesWhileTheLeaderRecords: no change of a group is refused because the leader
// has recorded something of its servers between the look and the commit, and what was
// recorded stays.
func TestChangesWhileTheLeaderRecords(t *testing.T) {
	for _, words := range []string{
		"CODIS.GROUP ATTACH 1 127.0.0.1:7002",
		"CODIS.GROUP DETACH 1 127.0.0.1:7001",
		"CODIS.GROUP AUTH 1 \"\"",
		"CODIS.GROUP ZONE 1 127.0.0.1:7000 here",
	} {
		t.Run(words, func(t *testing.T) {
			c := newCluster(t, admintest.NewServers())
			ask(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000 127.0.0.1:7001")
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
			if r := ask(t, c.nodes["n1"], words); r.Err() != nil {
				t.Fatal(r.Err())
			}
			if got := c.nodes["n1"].State().Groups[1].Servers[0].ReplID; got != "history0" {
				t.Errorf("the master's replication ID is %q, want the last that was recorded", got)
			}
		})
	}
}

// TestAttachThatIsRefusedLate: who asked hears that the server was changed before.
func TestAttachThatIsRefusedLate(t *testing.T) {
	for words, meanwhile := range map[string]topology.Body{
		"CODIS.GROUP ATTACH 1 127.0.0.1:7001":             topology.GroupDel{ID: 1},
		"CODIS.GROUP ADD 2 127.0.0.1:7000 127.0.0.1:7001": topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: "127.0.0.1:7003"}}},
	} {
		c := newCluster(t, admintest.NewServers())
		if strings.Contains(words, "ATTACH") {
			ask(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
		}
		c.nodes["n1"].Proposing = func() { c.Apply(topology.Command{Body: meanwhile}) }
		if err := ask(t, c.nodes["n1"], words).Err(); err == nil || !strings.Contains(err.Error(), "(127.0.0.1:7001 has been made a replica of 127.0.0.1:7000)") {
			t.Errorf("%s: %v", words, err)
		}
	}
}

// TestReleased: replicas that leave may follow their master without the cluster; who
// can't be told so, is named.
func TestReleased(t *testing.T) {
	for _, tt := range []struct {
		words []string
		err   error
		want  []string
		text  string
	}{
		{[]string{"CODIS.GROUP DETACH 1 127.0.0.1:7001"}, nil, []string{"127.0.0.1:7001"}, ""},
		{[]string{"CODIS.GROUP DETACH 1 127.0.0.1:7001"}, errors.New("it is away"), []string{"127.0.0.1:7001"}, "(it is away)"},
		{[]string{"CODIS.GROUP DEL 1"}, nil, []string{"127.0.0.1:7001", "127.0.0.1:7002"}, ""},
		{[]string{"CODIS.ASSIGN 0 1023 1", "CODIS.GROUP DEL 1"}, nil, nil, ""},
	} {
		t.Run(strings.Join(tt.words, ", "), func(t *testing.T) {
			servers := admintest.NewServers()
			servers.ReleaseErr = tt.err
			c := newCluster(t, servers)
			ask(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000 127.0.0.1:7001 127.0.0.1:7002")
			var last resp.Reply
			for _, words := range tt.words {
				last = ask(t, c.nodes["n1"], words)
			}
			if !slices.Equal(servers.Released, tt.want) || !strings.Contains(allText(last), tt.text) {
				t.Errorf("released %q, reply %s", servers.Released, allText(last))
			}
		})
	}
}

// TestAGroupThatChangesForEver: a change that never meets the group it has looked at
// is refused in the end.
func TestAGroupThatChangesForEver(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	ask(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
	looks := 0
	c.nodes["n1"].Proposing = func() {
		looks++
		c.Apply(topology.Command{Body: topology.ServerUpdate{Group: 1, Server: topology.Server{Addr: "127.0.0.1:7000", Zone: fmt.Sprint("z", looks)}}})
	}
	if r := ask(t, c.nodes["n1"], "CODIS.GROUP ZONE 1 127.0.0.1:7000 here"); r.Err() == nil || !strings.HasPrefix(r.Err().Error(), "STALE") || looks != maxLooks {
		t.Errorf("after %d looks: %v", looks, r.Err())
	}
}

// TestAttachAnswersInTime: a server whose copy takes longer than the operation may is
// in the table, with how far it is, and the answer says that it goes on.
func TestAttachAnswersInTime(t *testing.T) {
	servers := admintest.NewServers()
	servers.Copying = map[string]redis.Replication{"127.0.0.1:7001": {SyncRead: 30, SyncTotal: 100}, "127.0.0.1:7003": {SyncRead: 7}}
	c := newCluster(t, servers)
	c.nodes["n1"].ops.cfg.AttachTimeout = 200 * time.Millisecond
	ask(t, c.nodes["n1"], "CODIS.GROUP ADD 1 127.0.0.1:7000")
	for words, want := range map[string]string{
		"CODIS.GROUP ATTACH 1 127.0.0.1:7001":             "127.0.0.1:7001 is still syncing from 127.0.0.1:7000 (30 of 100 bytes)",
		"CODIS.GROUP ADD 2 127.0.0.1:7002 127.0.0.1:7003": "127.0.0.1:7003 is still syncing from 127.0.0.1:7002 (7 bytes so far)",
	} {
		r := ask(t, c.nodes["n1"], words)
		if r.Err() != nil || len(r.Array) != 3 || !strings.HasPrefix(r.Array[2].Text(), want) {
			t.Errorf("%s: got %v %v, want a note %q", words, r.Array, r.Err(), want)
		}
	}
	for id := 1; id <= 2; id++ {
		if n := len(c.nodes["n1"].State().Groups[id].Servers); n != 2 {
			t.Errorf("group %d has %d servers, want both", id, n)
		}
	}
}

// allText is the text of a reply and of all that is in it.
func allText(r resp.Reply) string {
	text := r.Text()
	for _, part := range r.Array {
		text += "\n" + allText(part)
	}
	return text
}

// TestNoFailoverWithoutLeader: replicas that are fit are of no use while nobody decides.
func TestNoFailoverWithoutLeader(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	c.MustApply(t, topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "a:1"}}})
	for leader, want := range map[string]string{"n1": "no: it has no replica", "": "no: there is no leader"} {
		c.Leader = leader
		if got := fmt.Sprint(c.mustAsk(t, "CODIS.GROUPS").Array[0].Strings()); !strings.Contains(got, want) {
			t.Errorf("leader %q: %s, want %q", leader, got, want)
		}
	}
}

// TestPromoteAndReplace: at the leader, whoever is asked; with what to know of it.
func TestPromoteAndReplace(t *testing.T) {
	c := newCluster(t, admintest.NewServers())
	c.MustApply(t, topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: "a:1"}}})
	promoter := c.promoter
	promoter.Result = failover.Result{Pause: 42 * time.Millisecond, LostBytes: 7, Note: "7 bytes\r\nare lost"}
	promoter.Alarm = []failover.Alarm{{Group: 1, Code: "failover-blocked", Text: "group 1: its master is down"}}
	if got := c.mustAsk(t, "CODIS.GROUP", "PROMOTE", "1", "a:2", "FORCE").Strings(); fmt.Sprint(got) != "[OK requests were paused for 42 ms 7 bytes are lost]" {
		t.Errorf("got %q", got)
	}
	if got := c.mustAsk(t, "CODIS.JSON", "CODIS.GROUP", "PROMOTE", "1", "a:2").Text(); !strings.Contains(got, `"pause_ms":42,"lost_bytes":7`) {
		t.Errorf("got %s", got)
	}
	if got := c.ask(t, "CODIS.GROUP", "REPLACE", "1", "a:3"); got.Err() == nil || !strings.HasPrefix(got.Text(), "BADARG") {
		t.Errorf("without FORCE: %v", got.Text())
	}
	c.mustAsk(t, "CODIS.GROUP", "REPLACE", "1", "a:3", "FORCE")
	for refusal, words := range map[string][]string{
		"NOGROUP": {"CODIS.GROUP", "PROMOTE", "9", "a:2"},
		"BADARG":  {"CODIS.GROUP", "PROMOTE", "1", "nowhere"},
	} {
		if got := c.ask(t, words...); !strings.HasPrefix(got.Text(), refusal) {
			t.Errorf("%v: %s", words, got.Text())
		}
	}
	promoter.Err = errors.New("server a:2 can't be promoted: it is down")
	if got := c.ask(t, "CODIS.GROUP", "PROMOTE", "1", "a:2"); !strings.HasPrefix(got.Text(), "SERVER server a:2") {
		t.Errorf("a refusal: %s", got.Text())
	}
	if len(promoter.Asked) != 4 || !strings.HasPrefix(promoter.Asked[0], "promote 1 a:2 true by ") || promoter.Asked[2] != "replace 1 a:3" {
		t.Errorf("asked %q", promoter.Asked)
	}
	if got := c.mustAsk(t, "CODIS.INFO").Text(); !strings.Contains(got, "its master is down") {
		t.Errorf("no alarm in %s", got)
	}
	row := c.mustAsk(t, "CODIS.GROUPS").Array[0].Strings()
	if !strings.Contains(strings.Join(row, " "), "failover no: it has no replica") {
		t.Errorf("row %q", row)
	}
}

// TestLossText: the last loss is told with its time, since it may be long ago.
func TestLossText(t *testing.T) {
	losses := []topology.Loss{{Epoch: 3, From: "a:1", Bytes: 9}, {Epoch: 7, From: "a:2", At: 1_797_000_000_000, Bytes: 5}, {Epoch: 9, From: "a:1"}}
	if got, want := lossText(losses, lossProven), Text("promotion 7, replacing a:2 (2026-12-11T14:40:00Z): 5 bytes of writes"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := lossText(losses[2:], lossProven); got != "" {
		t.Errorf("nothing was lost, but: %q", got)
	}
}

// TestNewGroupsGetFunctions: a group that joins, or serves its first slots, is given
// the function libraries of the others, and a failure is told and does not undo it.
func TestNewGroupsGetFunctions(t *testing.T) {
	servers := admintest.NewServers()
	servers.Functions = map[int]string{1: "one", 2: "two"}
	c := newCluster(t, servers)
	notes := func(words string) string {
		t.Helper()
		r := ask(t, c.nodes["n1"], words)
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
		words      string
		want, none string
		err        error
	}{
		{words: "CODIS.GROUP ADD 1 127.0.0.1:7000", none: "group 1:"}, // there is no other
		{words: "CODIS.GROUP ADD 2 127.0.0.1:7001", want: "group 2: function libraries: two"},
		{words: "CODIS.ASSIGN 0 9 1", want: "group 1: function libraries: one", none: "group 2"},
		{words: "CODIS.ASSIGN 10 19 1", none: "one"},
		{words: "CODIS.ASSIGN AUTO", want: "group 2: function libraries: two", none: "group 1:"},
		{words: "CODIS.GROUP ADD 3 127.0.0.1:7002", want: "warning: group 3: function libraries of other groups could not be loaded: no answer", err: errors.New("no answer")},
	} {
		servers.FunctionsErr = step.err
		got := notes(step.words)
		if !strings.Contains(got, step.want) || step.none != "" && strings.Contains(got, step.none) {
			t.Errorf("%s: got %q, want %q and not %q", step.words, got, step.want, step.none)
		}
	}
}

// TestForeignKeysOfAllGroups: a master with many keys takes no time from the others.
func TestForeignKeysOfAllGroups(t *testing.T) {
	c := newMoving(t)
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
	ops.noteAllForeign(t.Context(), &done, c.Table)
	want := []string{
		`warning: group 1: its master 127.0.0.1:7000 holds at least 5 keys in slots that other groups own, such as "a": clients cannot reach them; CODIS.FSCK REPAIR RESCUE moves them to their owners`,
		`warning: group 2: its master 127.0.0.1:7001 holds about 7 keys in slots that other groups own, such as "b": clients cannot reach them; CODIS.FSCK REPAIR RESCUE moves them to their owners`,
	}
	if !slices.Equal([]string(done.Notes), want) {
		t.Errorf("got %q", done.Notes)
	}
}

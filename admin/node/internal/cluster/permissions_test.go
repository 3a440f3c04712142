package cluster_test

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/acl"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestRestartedNodeDoesNotUseOutdatedUsers(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 3, []string{resptest.StartRedis(t).Addr})
	c.Protect()
	want := func(got, part string) {
		t.Helper()
		if !strings.Contains(got, part) {
			t.Errorf("got %s, want %s", got, part)
		}
	}
	create := func(name, password string) {
		t.Helper()
		want(c.As(0, "admin", "boss", "ACL", "SETUSER", name, "on", ">"+password, "~*", "+@all", "role:admin"), "OK")
	}
	create("ann", "old")
	want(c.As(2, "ann", "old", "PING"), "PONG") // the change has reached every node
	_, session := c.Token(0, "ann", "old")
	c.Stop(2)
	want(c.As(0, "admin", "boss", "ACL", "DELUSER", "ann"), "1")
	create("bob", "new")
	time.Sleep(1400 * time.Millisecond) // let the leader's Raft replication back off, so that the restarted node finds the leader before it receives the changes

	c.Launch(2)
	if status, _ := c.Token(2, "ann", "old"); status != http.StatusServiceUnavailable && status != http.StatusUnauthorized {
		t.Errorf("the deleted user's HTTP login: status %d", status)
	}
	want(c.As(2, "admin", "boss", "CODIS.SLOTS"), "1023")
	want(c.As(2, "bob", "new", "SET", "k", "v"), "OK")
	want(c.As(2, "ann", "old", "ACL", "SETUSER", "eve", "on", "nopass", "role:admin"), "WRONGPASS")

	create("ann", "other")
	if status, text := c.API(0, session, "GET", "/users", nil); session == "" || status != http.StatusUnauthorized {
		t.Errorf("the session of a deleted user works for its namesake: %d %s", status, text)
	}
}

func TestScriptUsersAreDeletedWithTheirCaller(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	server := resptest.StartRedis(t, resptest.WithFile)
	for _, name := range []string{"operator", acl.ScriptUserPrefix + "0123456789abcdef", acl.ScriptUser("bob", "removed-node", "0-1")} {
		server.Do(t, "ACL", "SETUSER", name)
	}
	server.Do(t, "ACL", "SETUSER", acl.ScriptUserPrefix+"0123456789abcdef", "~o'brien")
	server.Do(t, "CONFIG", "REWRITE") // as after a switchover under an earlier version
	c := nodetest.NewCluster(t, 1, []string{server.Addr})
	for _, name := range []string{"ann", "bob"} {
		nodetest.Do(t, c.Addr(0), "ACL", "SETUSER", name, "on", ">x", "~k", "+@all")
		if got := c.As(0, name, "x", "EVAL", "return redis.call('incr', 'k')", "1", "k"); len(got) != 2 {
			t.Fatal(got)
		}
	}
	nodetest.Do(t, c.Addr(0), "ACL", "DELUSER", "ann")
	nodetest.WaitFor(t, "the script users to be deleted", func() error {
		users := nodetest.Do(t, server.Addr, "ACL", "USERS")
		if len(users.Array) != 3 || !nodetest.ContainsAll(nodetest.Flat(users), []string{"default", "operator", acl.ScriptUser("bob", "n1", "")}) {
			return errors.New(nodetest.Flat(users))
		}
		if saved, err := os.ReadFile(filepath.Join(server.Dir, "redis.conf")); err != nil || bytes.Contains(saved, []byte("\nuser "+acl.ScriptUserPrefix+"0123")) {
			return errors.Join(err, errors.New(string(saved)))
		}
		return nil
	})
	server.Restart(t)
}

func TestEventStreamEndsWithPermission(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 1)
	c.Protect()
	for _, change := range []string{"resetkeys", "role:none", "resetpass"} {
		c.As(0, "admin", "boss", "ACL", "SETUSER", "ann", "on", ">x", "allkeys", "role:read")
		_, token := c.Token(0, "ann", "x")
		events := c.Events(0, token)
		c.As(0, "admin", "boss", "ACL", "SETUSER", "ann", change)
		c.As(0, "admin", "boss", "ACL", "SETUSER", "after-"+change, "off")
		for events.Scan() {
			if strings.Contains(events.Text(), "after-"+change) {
				t.Fatalf("the stream continues after %s", change)
			}
		}
	}
}

func TestApplicationsCannotHinderOperators(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 2, []string{resptest.StartRedis(t).Addr})
	c.Protect()
	operator := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(1), User: "admin", Password: "boss"})
	nodetest.MustDo(t, operator, "CLIENT", "SETNAME", "console")
	app, worker := nodetest.DialNode(t, c.Addr(0)), nodetest.DialNode(t, c.Addr(1))
	nodetest.MustDo(t, worker, "CLIENT", "SETNAME", "worker")
	if list := nodetest.MustDo(t, app, "CLIENT", "LIST").Text(); strings.Contains(list, "console") || !strings.Contains(list, "worker") {
		t.Errorf("the application sees %s", list)
	}
	for client, want := range map[*resp.Client]int64{operator: 0, worker: 1} {
		id := fmt.Sprint(nodetest.MustDo(t, client, "CLIENT", "ID").Int)
		if killed := nodetest.MustDo(t, app, "CLIENT", "KILL", "ID", id).Int; killed != want {
			t.Errorf("killed %d clients, want %d", killed, want)
		}
	}

	nodetest.MustDo(t, app, "CLIENT", "SETNAME", "admin"+strings.Repeat("x", 500))
	nodetest.MustDo(t, app, "FLUSHALL")
	nodetest.WaitFor(t, "the history", func() error {
		return nodetest.Lacks(nodetest.Flat(nodetest.MustDo(t, operator, "CODIS.HISTORY")), "default@127.0.0.1:", "(calls itself adminxxx")
	})

	nodetest.MustDo(t, operator, "CODIS.CONFIG", "SET", "maxclients", "1")
	for range 200 {
		_, _ = nodetest.DialNode(t, c.Addr(1)).Do(t.Context(), "CODIS.CONFIG", "SET", "timeout", "1h") // NOPERM, and the connection stays open
	}
	nodetest.WantText(t, c.As(1, "admin", "boss", "CODIS.CONFIG", "RESET", "maxclients"), "OK")
}

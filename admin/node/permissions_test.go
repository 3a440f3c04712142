package node_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"codis/router/acl"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// protect gives running nodes the admin password "boss". Clients without a password keep their access to the data.
func (c *cluster) protect() {
	for i, n := range c.nodes {
		c.cfgs[i].AdminPassword = "boss"
		n.SetPasswords(c.cfgs[i])
	}
}

// as sends one command as a user, and returns the reply or the error as text.
func (c *cluster) as(node int, user, password string, args ...string) string {
	client, err := resp.Dial(c.tb.Context(), resp.ClientOptions{Addr: c.addr(node), User: user, Password: password})
	if err != nil {
		return err.Error()
	}
	defer client.Close()
	reply, err := client.Do(c.tb.Context(), args...)
	if err != nil {
		return err.Error()
	}
	return flat(reply)
}

// api sends a request with a bearer token, which may be empty.
func (c *cluster) api(node int, token, method, path string, body any) (status int, text string) {
	c.tb.Helper()
	content, _ := json.Marshal(body)
	r, err := http.NewRequestWithContext(c.tb.Context(), method, "http://"+c.cfgs[node].HTTPAddr+"/api/v1"+path, bytes.NewReader(content))
	if err != nil {
		c.tb.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		c.tb.Fatal(err)
	}
	defer response.Body.Close()
	content, _ = io.ReadAll(response.Body)
	return response.StatusCode, string(content)
}

func (c *cluster) token(node int, user, password string) (status int, token string) {
	c.tb.Helper()
	status, text := c.api(node, "", "POST", "/session", map[string]any{"user": user, "password": password, "bearer": true})
	var session struct{ Token string }
	_ = json.Unmarshal([]byte(text), &session) // a failed login has no token
	return status, session.Token
}

func TestRestartedNodeDoesNotUseOutdatedUsers(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, []string{resptest.StartRedis(t).Addr})
	c.protect()
	want := func(got, part string) {
		t.Helper()
		if !strings.Contains(got, part) {
			t.Errorf("got %s, want %s", got, part)
		}
	}
	create := func(name, password string) {
		t.Helper()
		want(c.as(0, "admin", "boss", "ACL", "SETUSER", name, "on", ">"+password, "~*", "+@all", "role:admin"), "OK")
	}
	create("ann", "old")
	want(c.as(2, "ann", "old", "PING"), "PONG") // the change has reached every node
	_, session := c.token(0, "ann", "old")
	c.stop(2)
	want(c.as(0, "admin", "boss", "ACL", "DELUSER", "ann"), "1")
	create("bob", "new")
	time.Sleep(1400 * time.Millisecond) // the leader's replication backs off, so the node finds the leader before it gets the changes

	c.launch(2)
	if status, _ := c.token(2, "ann", "old"); status != http.StatusServiceUnavailable && status != http.StatusUnauthorized {
		t.Errorf("the deleted user's HTTP login: status %d", status)
	}
	want(c.as(2, "admin", "boss", "CODIS.SLOTS"), "1023")
	want(c.as(2, "bob", "new", "SET", "k", "v"), "OK")
	want(c.as(2, "ann", "old", "ACL", "SETUSER", "eve", "on", "nopass", "role:admin"), "WRONGPASS")

	create("ann", "other")
	if status, text := c.api(0, session, "GET", "/users", nil); session == "" || status != http.StatusUnauthorized {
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
	c := newCluster(t, 1, []string{server.Addr})
	for _, name := range []string{"ann", "bob"} {
		do(t, c.addr(0), "ACL", "SETUSER", name, "on", ">x", "~k", "+@all")
		if got := c.as(0, name, "x", "EVAL", "return redis.call('incr', 'k')", "1", "k"); len(got) != 2 {
			t.Fatal(got)
		}
	}
	do(t, c.addr(0), "ACL", "DELUSER", "ann")
	waitFor(t, "the script users to be deleted", func() error {
		users := do(t, server.Addr, "ACL", "USERS")
		if len(users.Array) != 3 || !containsAll(flat(users), []string{"default", "operator", acl.ScriptUser("bob", "n1", "")}) {
			return errors.New(flat(users))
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
	c := newCluster(t, 1)
	c.protect()
	for _, change := range []string{"resetkeys", "role:none", "resetpass"} {
		c.as(0, "admin", "boss", "ACL", "SETUSER", "ann", "on", ">x", "allkeys", "role:read")
		_, token := c.token(0, "ann", "x")
		events := c.events(0, token)
		c.as(0, "admin", "boss", "ACL", "SETUSER", "ann", change)
		c.as(0, "admin", "boss", "ACL", "SETUSER", "after-"+change, "off")
		for events.Scan() {
			if strings.Contains(events.Text(), "after-"+change) {
				t.Fatalf("the stream continues after %s", change)
			}
		}
	}
}

package cluster_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestUsers checks that ACL rules govern access to data and roles govern access to the cluster, over both RESP and HTTP. Changes
// must apply to open connections, and no output may reveal a password.
func TestUsers(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 2, []string{resptest.StartRedis(t).Addr})
	for i := range c.Nodes {
		c.Stop(i)
		c.Configs[i].Password, c.Configs[i].AdminPassword = "main", "boss"
	}
	for i := range c.Nodes {
		c.Launch(i)
	}
	for i := range c.Nodes {
		c.WaitReady(i)
	}
	login := func(node int, user, password string) (client *resp.Client) {
		t.Helper()
		nodetest.WaitFor(t, "the login of "+user, func() (err error) { // the user may not have reached this node yet
			if client, err = resp.Dial(t.Context(), resp.ClientOptions{Addr: c.Addr(node), User: user, Password: password}); err == nil {
				_, err = client.Do(t.Context(), "PING")
			}
			return err
		})
		t.Cleanup(func() { client.Close() })
		return client
	}
	expect := func(client *resp.Client, want string, args ...string) {
		t.Helper()
		reply, err := client.Do(t.Context(), args...)
		got := nodetest.Flat(reply)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: %s, want %s", args, got, want)
		}
	}
	admin := login(0, "admin", "boss")
	expect(admin, "OK", "CODIS.CONFIG", "SET", "slowlog-log-slower-than", "0")
	expect(admin, "OK", "ACL", "SETUSER", "shop", "on", ">till", "~shop:*", "&news", "+@read", "+@write", "+@transaction", "+@pubsub", "+@scripting", "+client", "+ping", "+acl|whoami", "-flushall")
	expect(admin, "OK", "ACL", "SETUSER", "ann", "on", ">reader", "+ping", "role:read")
	shop := login(1, "shop", "till")
	for _, tt := range []struct{ command, want string }{
		{"ACL WHOAMI", "shop"}, {"SET shop:1 x", "OK"}, {"GET shop:1", "x"},
		{"SET other x", "NOPERM"}, {"MGET shop:1 other", "NOPERM"}, {"RENAME shop:1 other", "NOPERM"}, {"SORT shop:2 BY other*", "NOPERM"},
		{"FLUSHALL", "NOPERM"}, {"INFO", "NOPERM"}, {"PUBLISH news x", "0"}, {"PUBLISH old x", "NOPERM"}, {"PSUBSCRIBE n*", "NOPERM"},
		{"EVAL return(7) 1 shop:1", "7"}, {"EVAL redis.call('get','other') 0", "access"},
		{"MULTI", "OK"}, {"GET other", "NOPERM"}, {"EXEC", "EXECABORT"},
		{"CODIS.INFO", "NOPERM"}, {"ACL LIST", "NOPERM"}, {"ACL SETUSER shop role:admin", "NOPERM"}, {"CODIS.USER SET shop role:admin", "NOPERM"},
	} {
		expect(shop, tt.want, strings.Fields(tt.command)...)
	}
	if list, err := shop.Do(t.Context(), "CLIENT", "LIST"); err != nil || strings.Count(list.Text(), "\n") != 1 || !strings.Contains(list.Text(), "user=shop") {
		t.Errorf("the clients that it sees: %s, %v", list.Text(), err)
	}

	ann := login(0, "ann", "reader")
	expect(ann, "n1", "CODIS.NODES")
	expect(ann, "NOPERM", "CODIS.ASSIGN", "AUTO")
	expect(ann, "NOPERM", "CODIS.USERS")
	if code, text := c.API(0, "", "POST", "/session", map[string]any{"user": "shop", "password": "till", "bearer": true}); code != http.StatusForbidden {
		t.Errorf("a user without a role logs in: %d %s", code, text)
	}
	if code, text := c.API(0, "", "POST", "/session", map[string]any{"user": "ann", "password": "till", "bearer": true}); code != http.StatusUnauthorized {
		t.Errorf("a wrong password: %d %s", code, text)
	}
	code, text := c.API(0, "", "POST", "/session", map[string]any{"user": "ann", "password": "reader", "bearer": true})
	var session struct{ Token string }
	if err := json.Unmarshal([]byte(text), &session); err != nil || code != http.StatusOK {
		t.Fatalf("login: %d %s", code, text)
	}
	for _, tt := range []struct {
		method, path string
		want         int
	}{{"GET", "/groups", http.StatusOK}, {"GET", "/users", http.StatusForbidden}, {"DELETE", "/groups/1", http.StatusForbidden}} {
		if code, text := c.API(0, session.Token, tt.method, tt.path, nil); code != tt.want {
			t.Errorf("%s %s: %d %s", tt.method, tt.path, code, text)
		}
	}

	// Changes apply to open connections on all nodes.
	expect(admin, "OK", "ACL", "SETUSER", "shop", "~other")
	nodetest.WaitFor(t, "the new permission", func() error {
		_, err := shop.Do(t.Context(), "SET", "other", "x")
		return err
	})
	listener := login(0, "shop", "till")
	expect(listener, "news", "SUBSCRIBE", "news")
	expect(admin, "OK", "ACL", "SETUSER", "shop", "resetchannels")
	if _, err := listener.Receive(t.Context()); err == nil {
		t.Error("a subscriber stays connected after losing its channel")
	}
	expect(admin, "2", "ACL", "DELUSER", "shop", "ann", "nobody")
	nodetest.WaitFor(t, "the end of the connection", func() error {
		if _, err := shop.Do(t.Context(), "PING"); err == nil {
			return errors.New("still connected")
		}
		return nil
	})
	if code, text := c.API(0, session.Token, "GET", "/groups", nil); code != http.StatusUnauthorized {
		t.Errorf("a removed user: %d %s", code, text)
	}
	expect(admin, "OK", "ACL", "SETUSER", "eve", "on", ">apple", "+ping", "role:admin")
	eve := login(1, "eve", "apple")
	expect(eve, "OK", "CODIS.USER", "DELETE", "eve") // a user who deletes itself still gets the reply
	if _, err := eve.Do(t.Context(), "PING"); err == nil {
		t.Error("a user that deleted itself is still connected")
	}
	expect(admin, "user shop added", "CODIS.HISTORY")
	expect(admin, "admin@", "CODIS.HISTORY")
	for _, args := range [][]string{{"CODIS.HISTORY"}, {"SLOWLOG", "GET", "100"}, {"CODIS.EXPORT"}} {
		if reply, _ := admin.Do(t.Context(), args...); strings.Contains(nodetest.Flat(reply), "till") {
			t.Errorf("%q has a password: %s", args, nodetest.Flat(reply))
		}
	}
}

package node_test

import (
	"bufio"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// events returns the lines of a session's event stream.
func (c *cluster) events(node int, token string) *bufio.Scanner {
	c.tb.Helper()
	r, err := http.NewRequestWithContext(c.tb.Context(), "GET", "http://"+c.cfgs[node].HTTPAddr+"/api/v1/events", nil)
	if err != nil {
		c.tb.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		c.tb.Fatal(err)
	}
	c.tb.Cleanup(func() { response.Body.Close() })
	if response.StatusCode != http.StatusOK {
		c.tb.Fatal(response.Status)
	}
	return bufio.NewScanner(response.Body)
}

func (c *cluster) firstOverview(node int, token string) string {
	c.tb.Helper()
	for lines := c.events(node, token); lines.Scan(); {
		if lines.Text() == "event: overview" && lines.Scan() {
			return lines.Text()
		}
	}
	return "the stream has ended"
}

func TestKeyNamesReachOnlyTheirReaders(t *testing.T) {
	t.Parallel()
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	c := newCluster(t, 2, []string{servers[0].Addr}, []string{servers[1].Addr})
	for name, keys := range map[string]string{"shop": "~shop:*", "all": "%R~*"} {
		do(t, c.addr(0), "ACL", "SETUSER", name, "on", ">x", "~shop:*", keys, "+@all", "role:admin")
	}
	do(t, c.addr(0), "CODIS.CONFIG", "SET", "slowlog-log-slower-than", "1us")
	for _, server := range servers { // the key is an orphan on one of the servers
		server.Do(t, "SET", "salary:orphan", "v")
	}
	do(t, c.addr(0), "SET", "shop:1", "public")
	do(t, c.addr(0), "MSET", "shop:2", "salary value", "salary:1", "v")
	hot := connect(t, resp.ClientOptions{Addr: c.addr(0)})
	if _, err := hot.Pipeline(t.Context(), slices.Repeat([][]string{{"GET", "salary:hot"}}, 2000)...); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the suggestion to reach both nodes", func() error {
		for _, addr := range c.addrs() {
			do(t, addr, "EVAL", "return redis.call('get', 'salary:a')", "1", "shop:1")
			_, _ = try(t, addr, "MSETNX", "shop:1", "v", "salary:1", "v", "it's salary:1", "v") // CROSSSLOT
			if info := do(t, addr, "INFO").Text(); !containsAll(info, []string{"PREFIX salary:", "it's salary:"}) {
				return errors.New(info)
			}
		}
		return nil
	})
	for _, addr := range c.addrs() {
		do(t, addr, "GET", "salary:1")
		do(t, addr, "SET", "shop:1", "public")
	}
	c.protect()

	commands := [][]string{{"SLOWLOG", "GET", "100"}, {"INFO"}, {"RENAME", "shop:1", "shop:2"}, {"BLMOVE", "shop:3", "shop:4", "LEFT", "LEFT", "1"},
		{"CODIS.FSCK", "REPAIR", "ORPHANS"}, {"CODIS.MIGRATE", "0", "9", "2"}, {"CODIS.MIGRATE", "0", "9", "2", "DRYRUN"}}
	var routes []string
	for _, op := range admin.Operations() {
		if _, err := op.Read(nil); err == nil && !op.Do.Change {
			commands = append(commands, strings.Fields(op.Words()))
			if route := strings.Fields(op.HTTP); len(route) == 3 && route[1] == "GET" {
				routes = append(routes, route[2])
			}
		}
	}
	for node := range c.nodes {
		_, shop := c.token(node, "shop", "x")
		_, all := c.token(node, "all", "x")
		var revealing []string
		compare := func(name, restricted, full string) {
			t.Helper()
			if strings.Contains(full, "salary:") {
				revealing = append(revealing, name)
			}
			if strings.Contains(restricted, "salary:") || strings.Contains(restricted, "salary value") || strings.Contains(restricted, "it-s-salary") {
				t.Errorf("%s on node %d: %s", name, node+1, restricted)
			}
			if slices.Contains([]string{"CODIS.HELP", "CODIS.USERS", "CODIS.EXPORT", "CODIS.HISTORY"}, name) && strings.Contains(restricted, "(hidden)") {
				t.Errorf("%s names no keys, but has become %s", name, restricted)
			}
			if slices.Contains([]string{"SLOWLOG GET 100", "CODIS.BIGKEYS"}, name) && !containsAll(restricted, []string{"shop:1", "(hidden)"}) {
				t.Errorf("%s lacks the user's own key, or the rows of others: %s", name, restricted)
			}
		}
		for _, args := range commands {
			compare(strings.Join(args, " "), c.as(node, "shop", "x", args...), c.as(node, "all", "x", args...))
		}
		for _, path := range routes {
			_, restricted := c.api(node, shop, "GET", path, nil)
			_, full := c.api(node, all, "GET", path, nil)
			compare(path, restricted, full)
		}
		compare("events", c.firstOverview(node, shop), c.firstOverview(node, all))
		for _, name := range append([]string{"SLOWLOG GET 100", "INFO", "RENAME shop:1 shop:2", "BLMOVE shop:3 shop:4 LEFT LEFT 1", "CODIS.FSCK REPAIR ORPHANS", "CODIS.MIGRATE 0 9 2 DRYRUN", "CODIS.COLOCATE SUGGEST"},
			strings.Fields("CODIS.INFO CODIS.REQUESTS CODIS.BIGKEYS CODIS.FSCK /overview /requests /keys/big /fsck /colocation/suggestions events")...) {
			if !slices.Contains(revealing, name) {
				t.Errorf("%s on node %d shows no key even to a user who may read it", name, node+1)
			}
		}
	}
}

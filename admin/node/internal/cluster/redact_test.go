package cluster_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func firstOverview(c *nodetest.Cluster, node int, token string) string {
	c.TB.Helper()
	for lines := c.Events(node, token); lines.Scan(); {
		if lines.Text() == "event: overview" && lines.Scan() {
			return lines.Text()
		}
	}
	return "the stream has ended"
}

func TestKeyNamesReachOnlyTheirReaders(t *testing.T) {
	t.Parallel()
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	c := nodetest.NewCluster(t, 2, []string{servers[0].Addr}, []string{servers[1].Addr})
	for name, keys := range map[string]string{"shop": "~shop:*", "all": "%R~*"} {
		nodetest.Do(t, c.Addr(0), "ACL", "SETUSER", name, "on", ">x", "~shop:*", keys, "+@all", "role:admin")
	}
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "colocate", "suggest", "script-keys", "warn", "slowlog-log-slower-than", "1us")
	for _, server := range servers { // the key is an orphan on one of the servers
		server.Do(t, "SET", "salary:orphan", "v")
	}
	nodetest.Do(t, c.Addr(0), "SET", "shop:1", "public")
	nodetest.Do(t, c.Addr(0), "MSET", "shop:2", "salary value", "salary:1", "v")
	hot := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0)})
	if _, err := hot.Pipeline(t.Context(), slices.Repeat([][]string{{"GET", "salary:hot"}}, 2000)...); err != nil {
		t.Fatal(err)
	}
	nodetest.WaitFor(t, "the suggestion to reach both nodes", func() error {
		for _, addr := range c.Addrs() {
			nodetest.Do(t, addr, "EVAL", "return redis.call('get', 'salary:a')", "1", "shop:1")
			_, _ = nodetest.Try(t, addr, "MSETNX", "shop:1", "v", "salary:1", "v", "it's salary:1", "v") // CROSSSLOT
			if info := nodetest.Do(t, addr, "INFO").Text(); !nodetest.ContainsAll(info, []string{"PREFIX salary:", "it's salary:"}) {
				return errors.New(info)
			}
		}
		return nil
	})
	for _, addr := range c.Addrs() {
		nodetest.Do(t, addr, "GET", "salary:1")
		nodetest.Do(t, addr, "SET", "shop:1", "public")
	}
	c.Protect()

	commands := [][]string{{"SLOWLOG", "GET", "100"}, {"INFO"}, {"SMOVE", "shop:1", "shop:2", "m"}, {"BLMOVE", "shop:3", "shop:4", "LEFT", "LEFT", "1"},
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
	for node := range c.Nodes {
		_, shop := c.Token(node, "shop", "x")
		_, all := c.Token(node, "all", "x")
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
			if slices.Contains([]string{"SLOWLOG GET 100", "CODIS.BIGKEYS"}, name) && !nodetest.ContainsAll(restricted, []string{"shop:1", "(hidden)"}) {
				t.Errorf("%s lacks the user's own key, or the rows of others: %s", name, restricted)
			}
		}
		for _, args := range commands {
			compare(strings.Join(args, " "), c.As(node, "shop", "x", args...), c.As(node, "all", "x", args...))
		}
		for _, path := range routes {
			_, restricted := c.API(node, shop, "GET", path, nil)
			_, full := c.API(node, all, "GET", path, nil)
			compare(path, restricted, full)
		}
		compare("events", firstOverview(c, node, shop), firstOverview(c, node, all))
		for _, name := range append([]string{"SLOWLOG GET 100", "INFO", "SMOVE shop:1 shop:2 m", "BLMOVE shop:3 shop:4 LEFT LEFT 1", "CODIS.FSCK REPAIR ORPHANS", "CODIS.MIGRATE 0 9 2 DRYRUN", "CODIS.COLOCATE SUGGEST"},
			strings.Fields("CODIS.INFO CODIS.REQUESTS CODIS.BIGKEYS CODIS.FSCK /overview /requests /keys/big /keys/prefixes /fsck /colocation/suggestions events")...) {
			if !slices.Contains(revealing, name) {
				t.Errorf("%s on node %d shows no key even to a user who may read it", name, node+1)
			}
		}
	}
}

package proxy_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab/inuse"
)

// TestTopFindsANoisyUser follows the manual on a cluster in use: find the user, spread its load, and limit it.
func TestTopFindsANoisyUser(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.StartInUse(t, inuse.Options{})
	nodetest.Do(t, c.Addr, "ACL", "SETUSER", "batch", "on", ">x", "~*", "+@all", "role:read")
	noisy := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr, User: "batch", Password: "x", Name: "report-job"})
	lookup := []string{"CODIS.SLOT"}
	for i := range 90 {
		lookup = append(lookup, fmt.Sprint("report:", i))
	}
	var gets [][]string
	for i, row := range nodetest.Do(t, c.Addr, lookup...).Array {
		if row.Array[1].Int == 1 {
			gets = append(gets, []string{"GET", lookup[1+i]})
		}
	}
	await := func(rounds int, command, pattern string) {
		t.Helper()
		nodetest.WaitFor(t, command+" to show "+pattern, func() error {
			_, err := noisy.Pipeline(t.Context(), slices.Repeat(gets, rounds)...)
			nodetest.Must(t, err)
			if text, _ := c.Exec(command); !regexp.MustCompile(pattern).MatchString(text) {
				return fmt.Errorf("got %s", text)
			}
			return nil
		})
	}
	nodetest.MustDo(t, noisy, "EVAL", "for i = 1, 1e8 do end", "1", "report:1")
	await(3000, "top", `batch@\S+ \(report-job\) +EVAL(?s:.*)LIMITED\nreport-job +batch (?s:.*)KEY PREFIX\n.* report:\*(?s:.*)PREFIX\n.* cache:page:`)
	await(3000, "rebalance --by load --dry-run --json", `"moves":\s*\[\s*\{[^}]*"from":\s*1,`)

	var own admin.Requests
	nodetest.Must(t, json.Unmarshal(nodetest.MustDo(t, noisy, "CODIS.JSON", "CODIS.REQUESTS").Str, &own))
	if slices.ContainsFunc(own.Clients, func(c router.ClientUse) bool { return c.User != "batch" }) || len(own.Users) != 2 {
		t.Errorf("the role read sees the clients %+v of the users %+v", own.Clients, own.Users)
	}

	nodetest.WantText(t, c.Run("config set user-max-requests batch=100,typo=5"), "user typo does not exist")
	await(2, "top", `\nbatch .* yes\n(?s:.*)LIMITED BY\nbatch +[0-9.]+ +user-max-requests\n(?s:.*)sizes count keys and values`)
	_, metrics := nodetest.Get(t, "http://"+c.Cluster.Nodes[2].HTTP+"/metrics")
	nodetest.WantText(t, metrics, `codis_user_clients{user="batch"} 1`, `codis_user_requests_total{user="batch"}`)
	for _, bad := range []string{"100", "batch=0", "batch=1,batch=2", "batch=1,", "=1"} {
		nodetest.WantError(t, c.Addr, "user-max-requests", "CODIS.CONFIG", "SET", "user-max-requests", bad)
	}

	nodetest.WantError(t, c.Addr, "CODIS.SERVER.CONFIG SET", "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	c.Refuses("config set maxmemory-policy allkeys-lru", "codis server config set maxmemory-policy")
	server := nodetest.Attached(c.Settled().Machines...)[0].Addr
	for _, name := range []string{"user-del", "server-del", "expire", "eviction"} {
		nodetest.WantText(t, nodetest.Flat(c.Direct(server, "CONFIG", "GET", "lazyfree-lazy-"+name)), "yes")
	}
}

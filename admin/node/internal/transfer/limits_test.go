package transfer_test

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

var longUsers = flag.Int("long-users", 40, "number of users whose rules have the maximum length")

// TestRestoreAtAllLimits restores a cluster that has as many users, prefixes and databases as it can.
func TestRestoreAtAllLimits(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	old, dir := nodetest.NewSite(t, 1), filepath.Join(t.TempDir(), "backup")
	old.Run("scale --groups 1 --replicas 0")
	c := dial(old)
	for i := range topology.MaxUsers {
		args := []string{"CODIS.USER", "SET", fmt.Sprintf("user-%059d", i), "on", ">secret", "+@all"}
		for j := 0; i < *longUsers && j < 64; j++ {
			args = append(args, fmt.Sprintf("~%01018d", j))
		}
		nodetest.MustDo(t, c, args...)
	}
	for _, name := range []string{"a", "b"} {
		rule := []string{"CODIS.COLOCATE", "ADD", name}
		for i := range topology.MaxPrefixes / 2 {
			rule = append(rule, "PREFIX", fmt.Sprintf("%s%03d", name, i)+strings.Repeat("<", topology.MaxPrefixLength-4)) // JSON needs six bytes for each
		}
		nodetest.MustDo(t, c, rule...)
		nodetest.WaitFor(t, "the rule", func() error {
			if strings.Contains(nodetest.MustDo(t, c, "CODIS.JSON", "CODIS.JOBS").Text(), `"ended_at":null`) {
				return errors.New("its job is running")
			}
			return nil
		})
	}
	nodetest.WantError(t, old.Addrs(), "1000", "CODIS.USER", "SET", "one-more", "on")
	fill(t, c, 100, 20)
	old.Run("backup " + dir)
	old.Run("backup --verify " + dir)

	s := nodetest.NewSite(t, 1, 1)
	s.Refuses("restore "+dir+" --databases 1000000000", fmt.Sprint("at most ", admin.MaxRestoreDatabases))
	s.Run(fmt.Sprint("restore ", dir, " --databases ", admin.MaxRestoreDatabases))
	wantKeys(t, dial(s), 100, 0)
	for _, p := range s.Nodes {
		p.Kill()
		p.Start(t)
	}
	for _, p := range s.Nodes {
		nodetest.Retry(t, p.Addr, "SELECT", fmt.Sprint(topology.MaxDatabases-1))
		users := nodetest.Retry(t, p.Addr, "CODIS.USERS")
		if !reflect.DeepEqual(users, nodetest.MustDo(t, c, "CODIS.USERS")) || len(users.Array) < topology.MaxUsers ||
			!reflect.DeepEqual(exportOf(t, p.Addr).Rules, exportOf(t, old.Addrs()).Rules) {
			t.Errorf("node %s has other users or rules", p.ID)
		}
	}
}

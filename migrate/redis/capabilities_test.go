package redis

import (
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func mustQuery(tb testing.TB, t Target) Capabilities {
	tb.Helper()
	c, err := Dial(tb.Context(), t)
	if err != nil {
		tb.Fatal(err)
	}
	defer c.Close()
	caps, err := AskCapabilities(tb.Context(), c)
	if err != nil {
		tb.Fatal(err)
	}
	return caps
}

func TestCapabilities(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--databases", "20", "--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru", "--appendonly", "yes",
		"--min-replicas-to-write", "1", "--repl-backlog-size", "2mb", "--proto-max-bulk-len", "100mb", "--replica-serve-stale-data", "no",
		"--client-output-buffer-limit", "normal", "8mb", "4mb", "10", "--notify-keyspace-events", "KEA")
	c := mustQuery(t, target(s))
	want := Settings{Known: true, Databases: 20, MaxMemory: 30 << 20, Policy: "allkeys-lru", Durable: DurableYes, MinReplicas: 1, Backlog: 2 << 20,
		MaxBulk: 100 << 20, OutputLimit: 4 << 20, ReplicaOutputLimit: 64 << 20, HidesStale: true, Notifies: true, Syncs: true}
	if c.Settings != want || !c.Evicts() {
		t.Errorf("got %+v\nwant %+v", c.Settings, want)
	}
	if c.Version == "" || len(c.Denied) > 0 {
		t.Errorf("version %q, denied %v", c.Version, c.Denied)
	}
	if keys := s.Do(t, "DBSIZE"); keys != "0" {
		t.Errorf("the query created %s keys", keys)
	}
}

func TestDeniedCommandsAreDetectedWithoutRunningThem(t *testing.T) {
	resptest.Needs(t, 6, 0)
	t.Parallel()
	master := resptest.StartRedis(t)
	replica := master.StartReplica(t)
	rule := strings.Fields(strings.Replace(UserRule, "PASSWORD", "pw", 1))
	if !resptest.ServerVersion(t).AtLeast(6, 2) {
		rule = slices.DeleteFunc(rule, func(arg string) bool { return arg == "&*" })
	}
	for _, s := range []*resptest.Server{master, replica} {
		s.Do(t, rule...)
		for _, tc := range []struct {
			name, rule                            string
			failover, config, move, follow, guard string
		}{
			{name: "all", rule: "~* +@all"},
			{name: "own-keys", rule: "~app:* +@all", failover: "~*", move: "~*"},
			{name: "no-admin", rule: "~* +@all -@admin", failover: "+client|list +client|kill +replicaof", config: "+config|get +config|set +config|rewrite", follow: "+replconf", guard: "+acl|setuser"},
			{name: "no-multi", rule: "~* +@all -multi", failover: "+multi"},
			{name: "no-watch", rule: "~* +@all -watch -exec", failover: "+exec +watch"},
		} {
			set := append([]string{"ACL", "SETUSER", tc.name, "on", ">pw"}, strings.Fields(tc.rule)...)
			if slices.Contains(rule, "&*") {
				set = append(set, "&*")
			}
			s.Do(t, set...)
			c := mustQuery(t, Target{Addr: s.Addr, Auth: topology.Credentials{User: tc.name, Password: "pw"}})
			if c.Lacks(UseFailover) != tc.failover || c.Lacks(UseConfig) != tc.config || c.Lacks(UseMove) != tc.move || c.Lacks(UseFollow) != tc.follow || c.Lacks(UseGuard) != tc.guard {
				t.Errorf("%s: lacks %q, %q, %q, %q, %q", tc.name, c.Lacks(UseFailover), c.Lacks(UseConfig), c.Lacks(UseMove), c.Lacks(UseFollow), c.Lacks(UseGuard))
			}
		}
		if c := mustQuery(t, Target{Addr: s.Addr, Auth: topology.Credentials{User: "codis", Password: "pw"}}); len(c.Denied) > 0 {
			t.Errorf("%s is not enough: %v", UserRule, c.Denied)
		}
	}
	if f := mustInspect(t, target(replica)); f.Role != RoleReplica || !f.LinkUp {
		t.Errorf("the query changed the replica: %+v", f)
	}
}

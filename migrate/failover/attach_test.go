package failover

import (
	"errors"
	"strings"
	"testing"

	"codis/migrate/redis"
	"codis/router/resp/resptest"
)

func TestCheckAttach(t *testing.T) {
	caps := redis.Capabilities{Product: "redis", Version: "7.0.15", Settings: redis.Settings{Known: true, Databases: 16}}
	master := redis.Facts{Addr: "m:1", Capabilities: caps, RunID: "run-m",
		Replication: redis.Replication{Role: redis.RoleMaster, ReplID: "hist-m", Replicas: 1}}
	blank := redis.Facts{Addr: "c:1", Capabilities: caps, RunID: "run-c",
		Replication: redis.Replication{Role: redis.RoleMaster, ReplID: "hist-c"}}
	follower := redis.Facts{Addr: "c:1", Capabilities: caps, RunID: "run-c",
		MasterRunID: "run-m", MasterRole: redis.RoleMaster, Keys: map[int]int64{0: 5},
		Replication: redis.Replication{Role: redis.RoleReplica, ReplID: "hist-m", MasterAddr: "m:1", LinkUp: true}}
	with := func(f redis.Facts, change func(*redis.Facts)) redis.Facts { change(&f); return f }
	loading := func(f *redis.Facts) { f.Loading = true }
	keys := func(f *redis.Facts) { f.Keys = map[int]int64{0: 1, 3: 2} }

	for _, tc := range []struct {
		name           string
		candidate      redis.Facts
		master         *redis.Facts
		force          bool
		wantErr        error
		args           []string // substrings of the error
		action         Action
		note, warnings string // a substring of the only line, or "" if none is expected
	}{
		{name: "master of a group", candidate: blank},
		{name: "master of a group, with keys and replicas", candidate: with(master, keys)},
		{name: "master that loads", candidate: with(blank, loading), wantErr: redis.ErrLoading},
		{name: "replica as master", candidate: follower, wantErr: redis.ErrNotMaster, args: []string{"replica of m:1", "specify m:1 as the master"}},
		{name: "replica as master, forced", candidate: follower, force: true, wantErr: redis.ErrNotMaster},

		{name: "follows the master", candidate: follower, master: &master},
		{name: "follows the master by another name", candidate: with(follower, func(f *redis.Facts) { f.MasterAddr = "alias:1" }), master: &master},
		{name: "follows the master, which it alone can reach", master: &master,
			candidate: with(follower, func(f *redis.Facts) { f.MasterAddr, f.MasterRunID, f.MasterRole = "inner:1", "", redis.RoleUnknown }),
			warnings:  "treated as the same server"},
		{name: "same address, unreachable", master: &master,
			candidate: with(follower, func(f *redis.Facts) {
				f.MasterRunID, f.MasterRole, f.LinkUp, f.Syncing = "", redis.RoleUnknown, false, true
			}),
			warnings: "still synchronizing"},
		{name: "same address, another server", candidate: with(follower, func(f *redis.Facts) { f.MasterRunID = "run-x" }), master: &master, wantErr: redis.ErrOtherMaster},
		{name: "same address and process, another replication ID", candidate: with(follower, func(f *redis.Facts) { f.ReplID = "hist-x" }), master: &master,
			wantErr: redis.ErrOtherMaster, args: []string{"its master address m:1 leads to a different server"}},
		{name: "link down", candidate: with(follower, func(f *redis.Facts) { f.LinkUp = false }), master: &master,
			action: ActionFollow, note: "its link is down"},
		{name: "copies", candidate: with(follower, func(f *redis.Facts) { f.LinkUp, f.Syncing = false, true }), master: &master, warnings: "still synchronizing"},
		{name: "loads", candidate: with(follower, loading), master: &master, wantErr: redis.ErrLoading},

		{name: "follows another", master: &master, wantErr: redis.ErrOtherMaster, args: []string{"it replicates from x:1", "master m:1", "FORCE"},
			candidate: with(follower, func(f *redis.Facts) { f.MasterAddr, f.MasterRunID, f.ReplID = "x:1", "run-x", "hist-x" })},
		{name: "follows another that is unreachable", master: &master, wantErr: redis.ErrOtherMaster,
			candidate: with(follower, func(f *redis.Facts) {
				f.MasterAddr, f.MasterRunID, f.MasterRole, f.ReplID = "x:1", "", redis.RoleUnknown, "hist-x"
			})},
		{name: "had the master's replication ID, link down", master: &master, wantErr: redis.ErrOtherMaster,
			candidate: with(follower, func(f *redis.Facts) {
				f.MasterAddr, f.MasterRunID, f.MasterRole, f.LinkUp = "x:1", "", redis.RoleUnknown, false
			})},
		{name: "follows another, forced", master: &master, force: true, action: ActionFollow, note: "its data is replaced",
			candidate: with(follower, func(f *redis.Facts) { f.MasterAddr, f.MasterRunID, f.ReplID = "x:1", "run-x", "hist-x" })},
		{name: "replica of a replica", master: &master, wantErr: redis.ErrChain, args: []string{"r:1, which is itself a replica"},
			candidate: with(follower, func(f *redis.Facts) { f.MasterAddr, f.MasterRunID, f.MasterRole = "r:1", "run-r", redis.RoleReplica })},
		{name: "replica of a replica, forced", master: &master, force: true, action: ActionFollow, note: "becomes a replica of m:1",
			candidate: with(follower, func(f *redis.Facts) { f.MasterAddr, f.MasterRunID, f.MasterRole = "r:1", "run-r", redis.RoleReplica })},
		{name: "has replicas", candidate: with(follower, func(f *redis.Facts) { f.Replicas = 2 }), master: &master, force: true,
			wantErr: redis.ErrChain, args: []string{"2 replicas"}},

		{name: "empty master", candidate: blank, master: &master, action: ActionFollow, note: "c:1 is an empty master and becomes a replica of m:1"},
		{name: "empty master of a former group", candidate: with(blank, func(f *redis.Facts) { f.Keys, f.Promoted = map[int]int64{0: 1}, 7 }), master: &master, action: ActionFollow, note: "c:1 is an empty master"},
		{name: "empty master with replicas", candidate: with(blank, func(f *redis.Facts) { f.Replicas = 1 }), master: &master, wantErr: redis.ErrChain},
		{name: "master with keys", candidate: with(blank, keys), master: &master, wantErr: redis.ErrHasKeys, args: []string{"3 keys", "FORCE"}},
		{name: "master with keys, forced", candidate: with(blank, keys), master: &master, force: true, action: ActionFollow, note: "3 keys: they are DELETED"},
		{name: "the master itself", candidate: with(blank, func(f *redis.Facts) { f.RunID = "run-m" }), master: &master, force: true, wantErr: redis.ErrSameServer},
		{name: "the group's master is a replica", candidate: blank, master: &follower, force: true, wantErr: redis.ErrChain},

		{name: "older than the master", candidate: with(blank, func(f *redis.Facts) { f.Version = "6.2.14" }), master: &master,
			action: ActionFollow, note: "empty master", warnings: "c:1 (6.2.14) is older than its master m:1 (7.0.15)"},
		{name: "older patch", candidate: with(follower, func(f *redis.Facts) { f.Version = "7.0.1" }), master: &master},
		{name: "newer", candidate: with(follower, func(f *redis.Facts) { f.Version = "7.4.0" }), master: &master},
		{name: "another product", candidate: with(follower, func(f *redis.Facts) { f.Product, f.ProductVersion, f.Version = "valkey", "9.0.0", "7.2.4" }),
			master: &master, warnings: "c:1 is valkey 9.0.0 (redis 7.2.4) and its master m:1 is 7.0.15"},
		{name: "a small buffer for replies", candidate: with(follower, func(f *redis.Facts) { f.OutputLimit = 8 << 20 }), master: &master, warnings: "client-output-buffer-limit normal"},
		{name: "fewer databases", candidate: with(follower, func(f *redis.Facts) { f.Databases = 1 }), master: &master, warnings: "1 databases"},
		{name: "databases not known", candidate: with(follower, func(f *redis.Facts) { f.Settings = redis.Settings{} }), master: &master},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v, err := CheckAttach(Attach{Candidate: tc.candidate, Master: tc.master, Force: tc.force})
			resptest.WantError(t, err, tc.wantErr, tc.args...)
			if v.Action != tc.action {
				t.Errorf("got action %v, want %v", v.Action, tc.action)
			}
			wantLine(t, "note", v.Notes, tc.note)
			wantLine(t, "warning", v.Warnings, tc.warnings)
		})
	}
}

func wantLine(t *testing.T, what string, got []string, want string) {
	t.Helper()
	if want == "" && len(got) == 0 {
		return
	}
	if want == "" || len(got) != 1 || !strings.Contains(got[0], want) {
		t.Errorf("got %ss %q, want one with %q", what, got, want)
	}
}

func TestOlderValkeyUnderNewer(t *testing.T) {
	old := redis.Facts{Addr: "c:1", Capabilities: redis.Capabilities{Product: "valkey", Version: "7.2.4", ProductVersion: "8.1.0"}}
	now := redis.Facts{Addr: "m:1", Capabilities: redis.Capabilities{Product: "valkey", Version: "7.2.4", ProductVersion: "9.0.0"}}
	if got := differences(old.Addr, old.Capabilities, now.Addr, now.Capabilities); len(got) != 1 || !strings.Contains(got[0], "older") {
		t.Errorf("got %q, want a warning: both say redis_version 7.2.4", got)
	}
	if got := differences(now.Addr, now.Capabilities, old.Addr, old.Capabilities); len(got) != 0 {
		t.Errorf("got %q, want none", got)
	}
}

func TestAttachChecksDatabases(t *testing.T) {
	with := func(databases int, keys map[int]int64) redis.Facts {
		return redis.Facts{Addr: "c:1", Replication: redis.Replication{Role: redis.RoleMaster}, Keys: keys,
			Capabilities: redis.Capabilities{Version: "7.0.15", Settings: redis.Settings{Known: true, Databases: databases}}}
	}
	for name, tc := range map[string]struct {
		server redis.Facts
		used   int
		want   string
	}{
		"the first":                   {with(32, map[int]int64{20: 1}), 0, ""},
		"as many":                     {with(32, map[int]int64{20: 1}), 32, ""},
		"more, not in use":            {with(32, nil), 16, ""},
		"more, in use":                {with(32, map[int]int64{3: 1, 20: 7}), 16, "it has 7 keys in database 20, but this cluster has only 16"},
		"fewer":                       {with(16, nil), 32, "it has 16 databases, but this cluster uses 32"},
		"a server that does not tell": {redis.Facts{Replication: redis.Replication{Role: redis.RoleMaster}}, 32, ""},
	} {
		_, err := CheckAttach(Attach{Candidate: tc.server, Databases: tc.used})
		if tc.want == "" && err != nil || tc.want != "" && (!errors.Is(err, redis.ErrDatabases) || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}

// TestAttachWarnsAboutSentinels imitates a Sentinel, which subscribes to a channel on every server that it monitors.
func TestAttachWarnsAboutSentinels(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	resptest.Do(t, s.Client(t), "SUBSCRIBE", redis.AskSentinels[2])
	v, err := CheckAttach(Attach{Candidate: mustInspect(t, redis.Target{Addr: s.Addr})})
	if text := strings.Join(v.Warnings, "\n"); err != nil || !strings.Contains(text, s.Addr+" is monitored by Sentinels (1)") || !strings.Contains(text, "SENTINEL REMOVE") {
		t.Errorf("got %q, %v", v.Warnings, err)
	}
}

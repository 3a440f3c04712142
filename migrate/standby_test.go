package migrate

import (
	"fmt"
	"testing"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// A master takes a new replication ID when its first replica connects.
func TestStandbyThatConnectsAfterTheCutoverConfirmsIt(t *testing.T) {
	t.Parallel()
	master, replica := resptest.StartRedis(t, "--repl-diskless-sync-delay", "0"), resptest.StartRedis(t)
	var goal redis.Facts
	replicated := func() bool {
		f, err := redis.Inspect(t.Context(), redis.Target{Addr: master.Addr})
		if err != nil {
			t.Fatal(err)
		}
		s := topology.NewState()
		s.Groups[1] = topology.Group{ID: 1, Master: master.Addr,
			Servers: []topology.Server{{Addr: master.Addr, Site: "east", RunID: f.RunID, ReplID: f.ReplID}, {Addr: replica.Addr, Site: "west"}}}
		return replicatedTo(t.Context(), s, 1, "west", &goal)
	}
	if replicated() {
		t.Fatal("an empty server confirmed the cutover")
	}
	replica.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(master.Port))
	resptest.WaitFor(t, "the confirmation", replicated)
}

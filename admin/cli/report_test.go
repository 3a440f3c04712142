package cli

import (
	"strings"
	"testing"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// TestServerPasswordHint checks that a missing or wrong server password points to the flag that sets it.
func TestServerPasswordHint(t *testing.T) {
	server := resptest.StartRedis(t, "--requirepass", "right")
	for _, password := range []string{"", "wrong"} {
		client, err := redis.Dial(t.Context(), redis.Target{Addr: server.Addr, Auth: topology.Credentials{Password: password}})
		if err == nil {
			_, err = client.Do(t.Context(), "INFO")
			client.Close()
		}
		if err == nil {
			t.Fatalf("password %q was accepted", password)
		}
		if got := withPasswordHint(err).Error(); !strings.Contains(got, "CODIS_SERVER_PASSWORD") || strings.Contains(got, "backend-password") {
			t.Errorf("password %q: %s", password, got)
		}
	}
}

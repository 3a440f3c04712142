package copier

import (
	"errors"
	"strings"
	"testing"

	"codis/migrate/mover"
	"codis/router/resp/resptest"
)

func TestOversizedValueFailsTheCopy(t *testing.T) {
	t.Parallel()
	from := resptest.StartRedis(t, "--rdbcompression", "no")
	from.Do(t, "SETRANGE", "long", "2000000", "x")
	for _, setting := range []string{"proto-max-bulk-len", "client-query-buffer-limit"} {
		to := resptest.StartRedis(t, "--"+setting, "1mb")
		err := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)}).copyAll(t.Context())
		if e, ok := errors.AsType[*mover.KeyError](err); !ok || e.Key != "long" || !strings.Contains(e.Error(), "raise "+setting) {
			t.Errorf("%s: %v", setting, err)
		}
	}
}

func TestIdleConnectionsAreKeptAlive(t *testing.T) {
	t.Parallel()
	server := resptest.StartRedis(t, "--timeout", "3600")
	c, err := dial(t.Context(), at(server.Addr).Entry)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.One(t.Context(), "CONFIG", "RESETSTAT"); err != nil {
		t.Fatal(err)
	}
	resptest.WaitFor(t, "a PING", func() bool { return strings.Contains(server.Do(t, "INFO", "commandstats"), "cmdstat_ping:") })
}

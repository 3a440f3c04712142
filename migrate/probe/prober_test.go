package probe

import (
	"fmt"
	"log/slog"
	"testing"

	"codis/migrate/redis"
	"codis/router/resp/resptest"
)

func TestServerStateLevels(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		was, is State
		want    string
	}{
		{StateSuspect, StateDown, "WARN"}, {StateUp, StateDenied, "WARN"}, {StateDown, StateUp, "INFO"},
		{StateUp, StateSuspect, "DEBUG"}, {StateUp, StateSyncing, "DEBUG"},
	} {
		seen := resptest.NewLog(slog.LevelDebug)
		w := watch{prober: &Prober{log: slog.New(seen)}}
		w.log(t.Context(), Health{State: tt.is}, tt.was)
		if got := seen.Level("server state"); got != tt.want {
			t.Errorf("from %v to %v: level %q, want %s", tt.was, tt.is, got, tt.want)
		}
	}
}

func BenchmarkPublish(b *testing.B) {
	p, err := New(DefaultConfig())
	if err != nil {
		b.Fatal(err)
	}
	defer p.Close()
	for i := range 420 {
		addr := fmt.Sprint("10.0.0.1:", i)
		o := masterAt(1, fmt.Sprint(i/2), int64(i))
		if i%2 == 1 {
			o.replication.Role = redis.RoleReplica
		}
		p.watches[addr] = &watch{health: Health{Addr: addr}.after(o, 2, Patience{}), track: track{}.after(o)}
	}
	b.ReportAllocs()
	for b.Loop() {
		p.publishOnce()
	}
}

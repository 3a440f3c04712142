package migrate

import (
	"context"
	"time"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
)

// format checks that both masters accept writes, and reports how values will be copied.
func (i *inspection) format(ctx context.Context, from, to *pipeline.Conn) error {
	servers := []redis.Target{redis.TargetFor(i.state, i.pair.from, from.Addr()), redis.TargetFor(i.state, i.pair.to, to.Addr())}
	for _, f := range i.replicas {
		servers = append(servers, redis.TargetFor(i.state, i.pair.to, f.Addr))
	}
	var dialects []mover.Dialect
	for n, t := range servers {
		const timeout = 5 * time.Second
		d, err := mover.AskDialect(ctx, t.Options(toolName, timeout, timeout))
		if err != nil {
			return err
		}
		// A full source can still delete keys, and the memory check covers a full target.
		if master := n < 2; master && d.Refusal != nil && d.Refusal.Code != "OOM" {
			i.add("format", ResultFail, "%s rejects writes: %v", t.Addr, d.Refusal)
			return nil
		}
		dialects = append(dialects, d)
	}
	if f := mover.Negotiate(dialects[:1], dialects[1:]); f.NoDump != "" {
		i.add("format", ResultWarn, "%s", f.Warning())
	} else {
		i.add("format", ResultOK, "%s can restore values from %s", to.Addr(), from.Addr())
	}
	return nil
}

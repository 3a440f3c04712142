package mover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/migrate/internal/catchup"
	"codis/router/resp/resptest"
)

func TestOversizedValueNamesKeyAndSetting(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{bulkSetting, bufferSetting} {
		for _, fill := range []string{"'SETRANGE',KEYS[1],2000000,'x'", "'HSET',KEYS[1],i,string.rep('x',i==7 and 2000000 or 1)"} {
			b := newBigKey(t, 1100, fill)
			b.do(b.from, "CONFIG SET rdbcompression no")
			b.do(b.to, "CONFIG SET "+setting+" 1mb")
			b.check(b.m.negotiate(t.Context()))
			err := b.m.Run(t.Context())
			if err == nil {
				err = b.m.Finish(t.Context(), time.Time{})
			}
			if e, ok := errors.AsType[*KeyError](err); !ok || e.Key != b.name || !strings.HasSuffix(e.Error(), "raise "+setting+" on that server") {
				t.Errorf("%s, %s: %v", setting, fill, err)
			}
		}
	}
}

func TestTransactionsFitTheQueryBuffer(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0) // compare uses PEXPIRETIME on both servers
	trial := newTrial(t)
	trial.to = resptest.StartNewer(t, "--enable-debug-command", "yes", "--"+bufferSetting, "1mb")
	c := trial.client()
	for _, key := range trial.tags(600) {
		c.do("SET", fmt.Sprintf("{%s}%0200d", key, 0), strings.Repeat("x", 5000))
	}
	if err := trial.move(func(cfg *Config) { cfg.Match = All }); err != nil {
		t.Fatal(err)
	}
	trial.compare()
}

// TestSlowRoundsEndEarly checks for a prompt ErrBusy when clients write faster than the rate limit.
func TestSlowRoundsEndEarly(t *testing.T) {
	t.Parallel()
	trial := newTrial(t)
	m, write := trial.copied(func(*Config) {}), "MSET "+strings.Join(trial.tags(1000), " 1 ")+" 1"
	rounds, reason := 0, ""
	m.loop.Explain = func(text string) { reason += text }
	m.cfg.Wait = func(context.Context, int, int64) error {
		if rounds++; rounds > 1 {
			time.Sleep(catchup.SlowRound) // simulates a rate limit that makes the round slow
		}
		trial.do(trial.from, write)
		return nil
	}
	trial.do(trial.from, write)
	if err := m.reach(t.Context()); err != nil {
		t.Fatal(err)
	}
	resptest.WantError(t, m.CatchUp(t.Context()), ErrBusy)
	if rounds != 3 || !strings.Contains(reason, "rate limit") {
		t.Errorf("%d rounds, reason %q", rounds, reason)
	}
}

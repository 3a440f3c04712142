package writefence

import (
	"context"
	"strings"
	"testing"

	"codis/migrate/redis"
	"codis/router/resp/resptest"
)

func prepare(t *testing.T, s *resptest.Server) *Fence {
	t.Helper()
	f, err := Prepare(t.Context(), redis.Target{Addr: s.Addr})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func writable(t *testing.T, s *resptest.Server) bool {
	_, err := s.Client(t).Do(t.Context(), "SET", "k", "v")
	return err == nil
}

func TestLiftRestoresTheSettings(t *testing.T) {
	t.Parallel()
	for _, settings := range [][2]string{{"0", "7"}, {"0", "0"}, {"2", "0"}} {
		s := resptest.StartRedis(t, "--"+redis.WritesNeed, settings[0], "--"+maxLag, settings[1])
		f := prepare(t, s)
		resptest.WantError(t, f.Verify(t.Context()), ErrWritable, s.Addr)
		if err := f.Raise(t.Context()); err != nil || f.WasRaised() || writable(t, s) {
			t.Errorf("%v: the fence does not block writes: %v", settings, err)
		}
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		err := f.Lift(cancelled)
		if got := [2]string{s.Setting(t, redis.WritesNeed), s.Setting(t, maxLag)}; err != nil || got != settings || !writable(t, s) {
			t.Errorf("got settings %v and %v, want %v", got, err, settings)
		}
	}
}

func TestEarlierFenceIsKeptUntilUndone(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	if err := prepare(t, s).Raise(t.Context()); err != nil {
		t.Fatal(err)
	}
	f := prepare(t, s)
	if err := f.Lift(t.Context()); err != nil || !f.WasRaised() || writable(t, s) {
		t.Errorf("the earlier fence was not kept: %v", err)
	}
	s.Do(t, strings.Fields(f.UndoCommand())[5:]...) // skip "redis-cli -h HOST -p PORT"
	if !writable(t, s) {
		t.Errorf("%q did not lift the fence", f.UndoCommand())
	}
	s.Kill()
	if err := f.Lift(t.Context()); err == nil || !strings.Contains(err.Error(), f.UndoCommand()) {
		t.Errorf("got %v, want the undo command", err)
	}
}

func TestServerWithoutCONFIGIsUnsupported(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--rename-command", "CONFIG", "")
	_, err := Prepare(t.Context(), redis.Target{Addr: s.Addr})
	resptest.WantError(t, err, ErrUnsupported, s.Addr)
}

package keyspace

import (
	"math"
	"strings"
	"testing"
	"time"
)

func TestMeasurePrefixes(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 3, []string{"EVAL", `for i = 1, 20000 do
		redis.call('SET', 'session:' .. i, string.rep('x', 200 + i % 200))
		if i % 10 == 0 then redis.call('EXPIRE', 'session:' .. i, 1000) end
	end`, "0"})
	s.do(t, 4, []string{"SETRANGE", "report:1", "365000", "x"})
	measure := func(q Survey) Usage {
		q.Target, q.Biggest, q.Owns = s.target, 1, func(int) bool { return true }
		u, err := MeasurePrefixes(t.Context(), q)
		if err != nil || len(u.Prefixes) < 2 || u.Biggest[0].Key != "report:1" {
			t.Fatalf("got %v, %v, %v", u.Prefixes, u.Biggest, err)
		}
		return u
	}
	want := measure(Survey{}).Prefixes[0]
	if !strings.HasPrefix(want.Prefix, "session:") || want.Keys != 20000 || want.NoTTLKeys != 18000 {
		t.Fatalf("got %+v", want)
	}
	near := func(got, want int64) bool { return math.Abs(float64(got)/float64(want)-1) < 0.1 }
	for name, q := range map[string]Survey{"few sizes": {MaxKeys: 1}, "no time": {Until: time.Now()}} {
		u := measure(q)
		if got := u.Prefixes[0]; !near(got.Keys, want.Keys) || !near(got.Bytes, want.Bytes) || !near(got.NoTTLBytes, want.NoTTLBytes) || q.Until.IsZero() != (u.Scanned == u.Total) {
			t.Errorf("%s: got %+v from %d keys, want %+v", name, got, u.Scanned, want)
		}
	}
	s.do(t, 4, []string{"EVAL", `for i = 1, 9000 do redis.call('SET', tostring(i):gsub('%d', function(d) return string.char(103 + d) end) .. ':1', '') end`, "0"})
	if u := measure(Survey{}); len(u.Prefixes) != maxPrefixes+1 || u.Keys != 29001 {
		t.Errorf("got %d prefixes with %d keys", len(u.Prefixes), u.Keys)
	}
}

func TestOnlyCommonOutliersAreExtrapolated(t *testing.T) {
	for keys, want := range map[int64]int64{1: 1, minOutliers: 10 * minOutliers} {
		if got := (tally{outliers: Prefix{Keys: keys, Bytes: keys * outlier}}).estimate(10); got.Bytes != want*outlier {
			t.Errorf("%d outliers: got %+v, want %d", keys, got, want)
		}
	}
}

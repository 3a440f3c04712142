package keyspace

import (
	"fmt"
	"maps"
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

func TestFewLargeKeysKeepTheirPrefix(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	s.do(t, 0, []string{"EVAL", `for i = 1, 9000 do
		redis.call('SET', 'shop:session:' .. i, 'x')
		redis.call('SET', 'shop:member:' .. tostring(i):gsub('%d', function(d) return string.char(103 + d) end) .. ':profile', 'x')
		if i <= 40 then redis.call('SETRANGE', 'shop:report:' .. i, 200000, 'x') end
		if i <= 5 then redis.call('SET', 'shop:lock:' .. i, 'x') end
	end`, "0"})
	for _, groups := range []int{1, 2} {
		var usages []Usage
		for group := range groups {
			u, err := MeasurePrefixes(t.Context(), Survey{Target: s.target, MaxKeys: 1, Owns: func(slot int) bool { return slot%groups == group }})
			if usages = append(usages, u); err != nil {
				t.Fatal(err)
			}
		}
		list, got := MergePrefixes(usages...), map[string]int64{}
		for _, p := range list {
			got[p.Prefix] = p.Keys
		}
		want := map[string]int64{"shop:report:": 40, "shop:session:": 9000, "shop:member:": 9000, "shop:": 5}
		if !maps.Equal(got, want) || list[0].Prefix != "shop:report:" || list[0].Bytes < 40*200000 {
			t.Errorf("%d groups: got %v, want the keys %v", groups, list, want)
		}
	}
}

func TestPrefixesAreMergedAfterSumming(t *testing.T) {
	usage := func(reports int64) Usage {
		scan := prefixScan{tallies: map[string]*tally{"shop:report:": {ordinary: Prefix{Keys: reports, Bytes: reports * outlier / 2}}}}
		for i := range 1000 {
			scan.tallyOf(fmt.Sprintf("shop:file:n%dx:", i)).outliers = Prefix{Keys: 1, Bytes: outlier}
		}
		return Usage{narrow: scan.estimates(1.4)}
	}
	if got := MergePrefixes(usage(5), usage(95)); len(got) != 2 || got[0].Keys != 2800 || got[1].Keys != 140 {
		t.Errorf("got %v, want 2800 files and 140 reports", got)
	}
}

func TestOnlyCommonOutliersAreExtrapolated(t *testing.T) {
	for keys, want := range map[int64]int64{1: 1, minOutliers: 10 * minOutliers} {
		if got := (tally{outliers: Prefix{Keys: keys, Bytes: keys * outlier}}).estimate(10); got.Bytes != want*outlier {
			t.Errorf("%d outliers: got %+v, want %d", keys, got, want)
		}
	}
}

package main

import (
	"context"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestOpenLoopMeasuresFromTheSchedule(t *testing.T) {
	const s = time.Second
	// Three requests are due at 0, 1 and 2 s. Each fault lasts from the start for the given time.
	for name, c := range map[string]struct {
		serviceTime, generatorStall, outage time.Duration
		latencies                           []time.Duration
		retried, failed                     int
	}{
		"slow replies do not delay later requests": {serviceTime: 5 * s, latencies: []time.Duration{5 * s, 5 * s, 5 * s}},
		"a late generator omits nothing":           {generatorStall: 4 * s, latencies: []time.Duration{2 * s, 3 * s, 4 * s}},
		"retries count with their whole delay":     {outage: 2 * s, latencies: []time.Duration{0, s, 2 * s}, retried: 2},
		"failures count with the deadline":         {outage: time.Hour, latencies: slices.Repeat([]time.Duration{requestDeadline}, 3), retried: 3, failed: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				loop := openLoop{rate: 1}
				loop.sleep = func(d time.Duration) error {
					time.Sleep(max(d, c.generatorStall-time.Since(start)))
					return nil
				}
				loop.attempt = func(context.Context, int) error {
					if time.Sleep(c.serviceTime); time.Since(start) < c.outage {
						return io.EOF
					}
					return nil
				}
				got, err := loop.run(t.Context(), func(offset time.Duration) bool { return offset < 3*s })
				slices.Sort(got.latencies)
				if err != nil || !slices.Equal(got.latencies, c.latencies) || got.retried != c.retried || got.failed != c.failed || slices.Max(got.lags) != c.generatorStall {
					t.Errorf("got %+v, %v; want %+v", got, err, c)
				}
			})
		})
	}
}

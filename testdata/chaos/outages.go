package main

import (
	"context"
	"fmt"
	"os"
	"sync"

	"codis/router/resp/resptest"
	"codis/testdata/chaos/outage"
)

// outages is a series of outage runs with consecutive seeds.
type outages struct {
	first    outage.Options
	seeds    uint64
	parallel int
	planOnly bool
}

// run prints the result of each seed and returns the exit code.
func (s outages) run(ctx context.Context) (code int) {
	if s.first.NewerServer == "" {
		var err error
		if s.first.NewerServer, err = resptest.NewerPath(); err != nil {
			fmt.Fprintln(os.Stderr, "chaos: skipping mixed server versions:", err)
		}
	}
	var (
		running sync.WaitGroup
		slots   = make(chan struct{}, s.parallel)
		mu      sync.Mutex // guards code and the output
	)
	for i := range s.seeds {
		o := s.first
		o.Seed += i
		if s.planOnly {
			fmt.Println(o.Plan())
			continue
		}
		if slots <- struct{}{}; ctx.Err() != nil {
			break
		}
		running.Go(func() {
			defer func() { <-slots }()
			report, err := outage.Run(ctx, o)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				fmt.Fprintf(os.Stderr, "chaos: seed=%d: %v\n", o.Seed, err)
				code = 2
				return
			}
			fmt.Println(report)
			if len(report.Findings) > 0 {
				code = max(code, 1)
			}
		})
	}
	running.Wait()
	if ctx.Err() != nil {
		return 2
	}
	return code
}

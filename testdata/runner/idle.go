package main

import (
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// awaitRoom blocks until another job may start: while fewer than limit are running, or fewer than twice as many that leave a quarter
// of a processor idle. Some suites mostly wait and others compute, so no fixed number both uses the machine and avoids starving it.
func awaitRoom(running *atomic.Int64, limit int64) {
	since, before := time.Now(), idleTime()
	for running.Load() >= limit {
		time.Sleep(20 * time.Millisecond)
		if elapsed := time.Since(since); elapsed >= 2*time.Second {
			if running.Load() < 2*limit && idleTime()-before > elapsed/4 {
				return
			}
			since, before = time.Now(), idleTime()
		}
	}
}

// idleTime returns the total idle time of all processors, or 0 on systems other than Linux.
func idleTime() time.Duration {
	text, _ := os.ReadFile("/proc/uptime")
	_, idle, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	seconds, _ := strconv.ParseFloat(idle, 64)
	return time.Duration(seconds * float64(time.Second))
}

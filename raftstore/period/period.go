// Package period times repeated work. It backs off retries, and aligns periodic work to the wall clock, so that the timers of
// different components expire together: waking an idle process costs more CPU than most periodic work does.
package period

import "time"

// Left returns the time from now until the next multiple of every. It is positive and at most every, so a step of the wall clock
// can shorten one period but never extends one.
func Left(now time.Time, every time.Duration) time.Duration {
	return now.Add(every).Truncate(every).Sub(now)
}

// After returns a channel that receives the time at the next multiple of every.
func After(every time.Duration) <-chan time.Time { return time.After(Left(time.Now(), every)) }

// Command go-redis exercises WATCH transactions and a blocking queue through the go-redis library, and fails if a counter value is
// duplicated or a job is duplicated or lost.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	ctx := context.Background()
	seconds, _ := strconv.Atoi(os.Getenv("SECONDS_EACH"))
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	r := redis.NewClient(&redis.Options{Addr: os.Getenv("ADDR")})
	var mu sync.Mutex
	failures, counted, sent, taken := map[string]int{}, map[int]int{}, map[string]bool{}, map[string]int{}
	var all sync.WaitGroup
	repeat := func(work func() error) {
		all.Go(func() {
			for time.Now().Before(end) {
				if err := work(); err != nil && !errors.Is(err, redis.TxFailedErr) && !errors.Is(err, redis.Nil) {
					mu.Lock()
					failures[err.Error()]++
					mu.Unlock()
					time.Sleep(50 * time.Millisecond)
				}
			}
		})
	}
	count := func() error { // WATCH must exclude other increments between the read and the write
		next := 0
		err := r.Watch(ctx, func(tx *redis.Tx) error {
			n, err := tx.Get(ctx, "{w}n").Int()
			if err != nil && !errors.Is(err, redis.Nil) {
				return err
			}
			next = n + 1
			_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error { return p.Set(ctx, "{w}n", next, 0).Err() })
			return err
		}, "{w}n")
		if err == nil {
			mu.Lock()
			counted[next]++
			mu.Unlock()
		}
		return err
	}
	take := func() error {
		item, err := r.BLPop(ctx, time.Second, "{q}urgent", "{q}jobs").Result()
		if err == nil {
			mu.Lock()
			taken[item[1]]++
			mu.Unlock()
		}
		return err
	}
	jobs := 0
	for _, work := range []func() error{count, count, count, take, take, func() error {
		jobs++ // go-redis retries unanswered commands, but no connection fails in this test
		job := strconv.Itoa(jobs)
		err := r.RPush(ctx, "{q}jobs", job).Err()
		if err == nil {
			mu.Lock()
			sent[job] = true
			mu.Unlock()
		}
		return err
	}} {
		repeat(work)
	}
	all.Wait()
	for rest := time.Now().Add(30 * time.Second); time.Now().Before(rest) && !errors.Is(take(), redis.Nil); {
	} // drain the queue, retrying errors from a master that is being replaced
	wrong, lost := 0, 0
	for job := range sent {
		if taken[job] > 1 {
			fmt.Printf("job %s was taken %d times\n", job, taken[job])
			wrong++
		} else if taken[job] == 0 {
			lost++
		}
	}
	if lost > 2 { // a dying master may lose the job just delivered to each consumer; BLMOVE would avoid that
		fmt.Println(lost, "jobs lost")
		wrong++
	}
	twice := 0
	for _, times := range counted {
		if times != 1 {
			twice++
		}
	}
	if twice > 0 {
		fmt.Println(twice, "numbers were counted several times despite WATCH")
		wrong++
	}
	for text, n := range failures {
		fmt.Println(n, text)
	}
	fmt.Printf("%d transactions, %d jobs; %d wrong\n", len(counted), len(sent), wrong)
	if wrong > 0 {
		os.Exit(1)
	}
}

// Go-client is the go-redis client of the load balancer test; see ../check.go.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	for _, prefix := range os.Args[2:] {
		go work(context.Background(), redis.NewClient(&redis.Options{Addr: os.Args[1]}), prefix)
	}
	time.Sleep(10 * time.Minute)
}

func work(ctx context.Context, r *redis.Client, p string) {
	repeat := func(op string, do func(n int) (any, error)) {
		for n := 1; ; n++ {
			start, outcome := time.Now(), "ok"
			result, err := do(n)
			if err != nil && !errors.Is(err, redis.Nil) {
				outcome, result = "error", err
			}
			fmt.Println(p, op, n, time.Since(start).Milliseconds(), outcome, result)
			time.Sleep(20 * time.Millisecond)
		}
	}
	go repeat("plain", func(n int) (any, error) {
		if err := r.Set(ctx, p+":k", n, 0).Err(); err != nil {
			return nil, err
		}
		return r.Get(ctx, p+":k").Result()
	})
	go repeat("multi", func(n int) (any, error) {
		tx := r.TxPipeline()
		a, b := tx.RPush(ctx, p+":a", n), tx.RPush(ctx, p+":b", n)
		_, err := tx.Exec(ctx)
		return a.Val() - b.Val(), err
	})
	go repeat("push", func(n int) (any, error) { return r.LPush(ctx, p+":q", n).Result() })
	go repeat("publish", func(n int) (any, error) { return r.Publish(ctx, p, n).Result() })
	for i := range 3 {
		go repeat(fmt.Sprint("pop", i), func(int) (any, error) {
			job, err := r.BRPop(ctx, time.Second, p+":q").Result()
			if err != nil {
				return "", err
			}
			return job[1], nil
		})
	}
	for received := range r.Subscribe(ctx, p).ChannelWithSubscriptions() {
		result := "subscribed"
		if message, ok := received.(*redis.Message); ok {
			result = message.Payload
		}
		fmt.Println(p, "message 0 0 ok", result)
	}
}

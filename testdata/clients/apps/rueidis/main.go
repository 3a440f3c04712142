// Command rueidis reads through its client-side cache, which wraps each read in a transaction.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/rueidis"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	c := must(rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{os.Getenv("ADDR")}}))
	fmt.Println("version", rueidis.LibVer)
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		id := in.Text()
		must(c.Do(ctx, c.B().Mset().KeyValue().KeyValue("latest", id).KeyValue("page:"+id, id).Build()).ToString())
		fmt.Println("sent", id)
		for { // until the invalidation of "latest" arrives
			got := must(c.DoCache(ctx, c.B().Mget().Key("latest", "page:"+id).Cache(), time.Hour).AsStrSlice())
			if got[0] == id && got[1] == id {
				break
			}
			time.Sleep(time.Millisecond)
		}
		fmt.Println("done", id)
	}
}

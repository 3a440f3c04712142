package rdb

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// TestSameValue compares the payloads of two servers, whose hash tables have different orders.
func TestSameValue(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	a, b := resptest.StartRedis(t).Client(t), resptest.StartRedis(t).Client(t)
	random := rand.New(rand.NewPCG(1, 2))
	for round := range 60 {
		command := []string{"SADD", "HSET", "RPUSH"}[round%3]
		args := []string{command, "k"}
		for i := range 2 * (1 + random.IntN(700)) {
			// Integers, short strings, and long ones that are compressed.
			args = append(args, strings.Repeat("x", []int{0, 0, 5, 70, 20_000}[random.IntN(5)*min(1, i%7)])+strconv.Itoa(i<<random.IntN(30)|1)+strings.Repeat("0", i%2))
		}
		dump := func(args []string) (x, y []byte) {
			resptest.Do(t, a, "DEL", "k")
			resptest.Do(t, a, args...)
			return resptest.Do(t, a, "DUMP", "k").Str, resptest.Do(t, b, "DUMP", "k").Str
		}
		resptest.Do(t, b, "DEL", "k")
		resptest.Do(t, b, args...)
		x, y := dump(args)
		if !SameValue(x, y) {
			t.Fatalf("round %d: equal values of %s differ", round, command)
		}
		if cut := random.IntN(len(x)); SameValue(x[:cut], y) {
			t.Fatalf("round %d: a truncated value is the same", round)
		}
		last := args[len(args)-1]
		args[len(args)-1] = last[:len(last)-1] + "4"
		if SameValue(dump(args)) {
			t.Fatalf("round %d: different values of %s are the same", round, command)
		}
	}
}

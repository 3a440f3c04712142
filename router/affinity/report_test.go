package affinity

import (
	"fmt"
	"testing"
)

func TestPrefixesOfASample(t *testing.T) {
	var sample, want []string
	for i := range 500 {
		name := string([]byte{'g' + byte(i%20), 'g' + byte(i/20%20), 'x'})
		for key, prefix := range map[string]string{
			fmt.Sprintf("session:%032x", i*7919): "session:", fmt.Sprint("cache:page:", i): "cache:page:", fmt.Sprintf("user:%d:tags", i): "user:",
			"member:" + name + ":profile": "member:", fmt.Sprint(":1:views.", i): ":1:views.", fmt.Sprintf("{cart%d}:items", i): "{cart",
			fmt.Sprint("key", i): "key", "queue": "queue", fmt.Sprintf("%032x", i): "", "raw:\xff" + name: "raw:",
		} {
			sample, want = append(sample, key), append(want, prefix)
		}
	}
	for i, got := range Prefixes(sample) {
		if got != want[i] {
			t.Fatalf("%q: got %q, want %q", sample[i], got, want[i])
		}
	}
}

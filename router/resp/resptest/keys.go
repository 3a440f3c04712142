package resptest

import (
	"fmt"

	"codis/raftstore/topology"
)

// Tag returns a hash tag, without braces, that maps to slot.
func Tag(slot int) string {
	return Keys(1, "t", func(s int) bool { return s == slot })[0]
}

// Keys returns n keys of the form prefix<number> whose slots satisfy wanted.
func Keys(n int, prefix string, wanted func(slot int) bool) []string {
	keys := make([]string, 0, n)
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint(prefix, i); wanted(topology.SlotOf([]byte(key))) {
			keys = append(keys, key)
		}
	}
	return keys
}

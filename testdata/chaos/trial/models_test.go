package trial

import (
	"math/rand/v2"
	"strconv"
	"testing"

	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

// TestModelsAgreeWithRedis compares every model with a real server, because an incorrect model would report false violations.
func TestModelsAgreeWithRedis(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	c := resptest.StartRedis(t).Client(t)
	for _, kind := range kinds() {
		t.Run(kind, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			o := newObject(kind, kind, 0, 0)
			used := map[string]bool{}
			for i := range 2000 {
				change := o.model.next(r, o.keys(), "t"+strconv.Itoa(i))
				used[change.cmd[0]] = true
				o.begin(change, int64(2*i))
				reply := resptest.Do(t, c, change.cmd...)
				if o.end(change, ledger.Done, reply, int64(2*i), int64(2*i+1)) {
					t.Fatalf("%v returned %s, want %s", change.cmd, flat(reply), change.want)
				}
				seen := resptest.Do(t, c, o.model.read(o.keys())...)
				if got := flat(seen); got != o.model.digest() || !o.allows(got, int64(2*i+1), int64(2*i+1)) {
					t.Fatalf("after %v: got %s, want %s", change.cmd, got, o.model.digest())
				}
			}
			t.Logf("%d commands: %v", len(used), used)
		})
	}
}

package command

import (
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestAritiesMatchServer checks that no request is rejected here whose length a server accepts.
func TestAritiesMatchServer(t *testing.T) {
	for name, start := range map[string]func(testing.TB, ...string) *resptest.Server{"default": resptest.StartRedis, "newer": resptest.StartNewer} {
		t.Run(name, func(t *testing.T) {
			resptest.Needs(t, 7, 0)
			for _, top := range query(t, start(t).Client(t)).Array {
				for _, row := range append([]resp.Reply{top}, top.Array[9].Array...) {
					ours, theirs := (*Catalog)(nil).find(row.Array[0].Str), Command{Arity: int(row.Array[1].Int)}
					if ours == nil || ours.Flags.Has(FlagModule) && theirs.Arity == -1 { // a module need not declare its arities
						continue
					}
					for n := range 12 {
						if theirs.CheckArity(n) && !ours.CheckArity(n) {
							t.Errorf("%s: arity %d, the server has %d", ours.Name, ours.Arity, theirs.Arity)
							break
						}
					}
				}
			}
		})
	}
}

func TestCacheableCommandsReadOneKey(t *testing.T) {
	for name := range strings.FieldsSeq(cacheable) {
		if c := Lookup([]byte(name)); c == nil || c.Key == 0 || c.Policy != PolicyRoute || !c.Flags.Has(FlagReadonly|FlagKeyOnly) {
			t.Errorf("%s is not a read of one key", name)
		}
	}
}

package command

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestLearnedRowsMatchTheTable renames the commands of a recorded server, so that all of them must be learned.
func TestLearnedRowsMatchTheTable(t *testing.T) {
	raw := resptest.ReadFile(t, "testdata/command.resp")
	reply := resptest.Parse(t, raw)
	for _, c := range reply.Array {
		for _, row := range append([]resp.Reply{c}, c.Array[9].Array...) {
			row.Array[0].Str = append([]byte("NEW"), row.Array[0].Str...)
		}
	}
	k, routed := (*Catalog)(nil).Learn(reply), 0
	for known := range All() {
		args := bytes.Fields([]byte("new" + strings.ReplaceAll(known.Name, "|", " ") + " 2 2 a b c d"))
		c := k.Find(args)
		if c == nil || !c.Supported() || c.Flags.Has(FlagWholeDatabase) {
			continue
		}
		if known.Policy != PolicyRoute && known.Policy != PolicySplit && known.Name != "restore-asking" || known.Flags.Has(FlagBlocking) {
			t.Errorf("%s would be sent over a shared connection", known.Name)
		}
		got, _ := c.AppendKeys(nil, args)
		if want, _ := known.AppendKeys(nil, args); !slices.Equal(got, want) {
			t.Errorf("%s: keys %v, want %v", known.Name, got, want)
		}
		routed++
	}
	if routed < 140 {
		t.Errorf("only %d commands are routed", routed)
	}
}

func TestLearnsRelaxedArity(t *testing.T) {
	reply, _, _ := resp.ParseReply(resp.Append(nil, resp.List{resp.List{"get", -2, resp.List{"readonly"}, 1, 1, 1}}))
	if c := (*Catalog)(nil).Learn(reply).Find(bytes.Fields([]byte("GET k OPTION"))); !c.CheckArity(3) || c.Flags.Has(FlagKeyOnly) {
		t.Errorf("got %+v", c)
	}
}

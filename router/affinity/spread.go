package affinity

import (
	"bytes"
	"slices"

	"codis/router/command"
)

// Spreads reports whether the request needs no rule wherever batches are split, because the node can compose it of commands on single keys.
func (r *Request) Spreads() bool {
	if len(r.Keys) < 2 {
		return false
	}
	switch r.Cmd.Name {
	case "sinter", "sunion", "sdiff", "sintercard", "zinter", "zunion", "zdiff", "zintercard", "pfcount", "json.mget":
		return true
	case "sinterstore", "sunionstore", "sdiffstore", "zinterstore", "zunionstore", "zdiffstore", "zrangestore":
		return !slices.ContainsFunc(r.Keys[1:], func(at int) bool { return bytes.Equal(r.Args[at], r.Args[1]) })
	case "msetex":
		end := 2 + 2*len(r.Keys)
		return end <= len(r.Args) && !slices.ContainsFunc(r.Args[end:], func(arg []byte) bool { return command.OptionIs(arg, "nx") || command.OptionIs(arg, "xx") })
	case "xread":
		for _, option := range r.Cmd.Options(r.Args) {
			if option == "" { // an unknown option may limit the whole reply
				return false
			}
		}
		return r.Keys[0]+2*len(r.Keys) == len(r.Args)
	}
	return false
}

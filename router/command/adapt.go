package command

import (
	"slices"
	"sync"

	"codis/router/resp"
)

var (
	vaddOptions = []option{{"cas", 0}, {"ef", 1}, {"m", 1}, {"setattr", 1}}

	setWithGet = sync.OnceValue(func() *Command {
		c := *Lookup([]byte("set"))
		c.Flags |= FlagReturnsData
		return &c
	})
)

// Adapt returns the row and the encoded request to use for a server, where they depend on the options.
func (c *Command) Adapt(args [][]byte, frame []byte) (*Command, []byte) {
	switch {
	case c.Name == "set" && slices.ContainsFunc(args[3:], func(arg []byte) bool { return OptionIs(arg, "get") }):
		return setWithGet(), frame
	case c.Name == "vadd":
		return c, withoutCAS(args, frame)
	}
	return c, frame
}

// withoutCAS removes the option CAS from VADD. It only moves work to a thread, but Redis 8.8 aborts when it loads an AOF that has it.
func withoutCAS(args [][]byte, frame []byte) []byte {
	at := 2
	if OptionIs(args[at], "reduce") {
		at += 2
	}
	if at+1 < len(args) && OptionIs(args[at], "values") {
		n, _ := resp.ParseInt(args[at+1])
		at += int(min(max(n, 0), int64(len(args))))
	}
	var kept [][]byte
	from := 0
	grammar{at + 3, vaddOptions}.parse(args, func(at int, option string) bool {
		if option == "cas" {
			kept, from = append(kept, args[from:at]...), at+1
		}
		return true
	})
	if kept == nil {
		return frame
	}
	return resp.AppendCommand(nil, append(kept, args[from:]...)...)
}

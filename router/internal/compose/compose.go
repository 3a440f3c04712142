// Package compose runs a multi-key command as several commands on single keys, so that its keys can be in different groups
// (COMMANDS X1 to X7). Only a rename creates temporary keys.
package compose

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/resp"
)

// MaxOperands is the most data that one command may fetch, in bytes of the servers' memory.
const MaxOperands = 8 << 20

// ErrNeedsRule means that the command can only run on one server. It has had no effect.
var ErrNeedsRule = errors.New("the keys need a co-location rule")

// Refusal is an encoded error reply.
type Refusal string

func (r Refusal) Error() string { return string(r) }

const (
	errWrongType Refusal = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
	// ErrNoMemory replaces what exceeds the memory budget.
	ErrNoMemory Refusal = "-OOM the command's operands need more memory than the proxy has left (node-memory-limit)\r\n"
)

// Step is a command for the server of one key, given by its index in Call.Keys.
type Step struct {
	Key  int
	Args []string
}

// Servers runs steps. Its methods block, and return encoded replies in the client's protocol.
type Servers interface {
	// Do sends all steps in one round trip.
	Do(steps ...Step) [][]byte
	// Exec runs steps for one key as a transaction.
	Exec(steps ...Step) []byte
	// Reserve counts bytes against the memory budget until the command has finished.
	Reserve(n int64) bool
}

// Call is a client's command. Keys holds the indexes of its keys in Args.
type Call struct {
	Servers
	Name string
	Args []string
	Keys []int
	// Groups holds the group of each server that a Step can name, starting with those of the keys.
	Groups []int
	// Protocol is the client's, and Version that of the oldest server.
	Protocol resp.Protocol
	Version  string
	// ValidateOnly makes Run return the server's error for the arguments, or else ErrNeedsRule.
	ValidateOnly bool
	// Unsettled is set by Run and Settle if a rename may have left reserved keys behind.
	Unsettled bool
}

// Run returns the reply, a Refusal or ErrNeedsRule.
func (c *Call) Run() ([]byte, error) {
	if c.ValidateOnly {
		_, err := c.query(c.validation())
		return nil, cmp.Or(err, ErrNeedsRule)
	}
	switch c.Name {
	case "xread", "json.mget":
		return Concat(c.Do(c.PerKey()...)), nil
	case "msetex":
		return (&merge.Parts{Kind: command.JoinOK, Replies: c.Do(c.PerKey()...)}).AppendTo(nil, false), nil
	case "pfcount":
		return c.countDistinct()
	case "rename", "renamenx":
		return c.rename()
	case "copy":
		return c.copyKey()
	case "zrangestore":
		return c.storeRange()
	}
	return c.combine()
}

// PerKey returns XREAD, JSON.MGET or MSETEX once for each key.
func (c *Call) PerKey() (steps []Step) {
	args, n := c.Args, len(c.Keys)
	for k, at := range c.Keys {
		switch c.Name {
		case "xread":
			steps = append(steps, Step{k, slices.Concat(args[:c.Keys[0]], []string{args[at], args[at+n]})})
		case "msetex":
			steps = append(steps, Step{k, slices.Concat([]string{args[0], "1"}, args[at:at+2], args[2+2*n:])})
		default:
			steps = append(steps, c.step(k, args[0], args[n+1]))
		}
	}
	return steps
}

// Concat joins arrays or maps, and skips nulls unless there is nothing else. It returns the first error if there is one.
func Concat(replies [][]byte) []byte {
	var body []byte
	total, kind := 0, byte(0)
	for _, reply := range replies {
		if resp.IsError(reply) {
			return reply
		}
		end := slices.Index(reply, '\r')
		if n, _ := resp.ParseInt(reply[1:end]); n > 0 {
			total, kind, body = total+int(n), reply[0], append(body, reply[end+2:]...)
		}
	}
	if total == 0 {
		return replies[0]
	}
	return slices.Concat([]byte{kind}, resp.AppendArray(nil, total)[1:], body)
}

// step returns a command whose first argument is the k-th key.
func (c *Call) step(k int, name string, args ...string) Step {
	return Step{k, slices.Concat(strings.Fields(name), []string{c.Args[c.Keys[k]]}, args)}
}

// query is like Do, but parses the replies, and also returns the first error among them.
func (c *Call) query(steps ...Step) (replies []resp.Reply, err error) {
	for _, reply := range c.Do(steps...) {
		parsed, _, _ := resp.ParseReply(reply)
		if replies = append(replies, parsed); err == nil && resp.IsError(reply) {
			err = Refusal(reply)
		}
	}
	return replies, err
}

// admit makes room for operands of the given size. Parsed, they take several times that.
func (c *Call) admit(size int64) error {
	switch {
	case size > MaxOperands:
		return ErrNeedsRule
	case !c.Reserve(4 * size):
		return ErrNoMemory
	}
	return nil
}

func isOption(arg, name string) bool { return command.OptionIs([]byte(arg), name) }

// Package merge combines the replies of several servers into one, for split and broadcast commands.
package merge

import (
	"bytes"
	"slices"
	"strconv"

	"codis/router/command"
	"codis/router/resp"
)

// Parts holds the replies to the parts of one command.
type Parts struct {
	Kind    command.Join
	Replies [][]byte
	// Order[k] is the index of the part that contains the k-th key. It is empty for a broadcast.
	Order []uint16
	// cursor[i] is the read offset in Replies[i].
	cursor []int
}

// Size returns the buffer size for AppendTo.
func (p *Parts) Size() int {
	size := 32 + len(partlyText)
	for _, reply := range p.Replies {
		size += len(reply)
	}
	return size
}

// AppendTo appends the merged reply, or the first error of any part.
func (p *Parts) AppendTo(dst []byte, readonly bool) []byte {
	for _, reply := range p.Replies {
		if !resp.IsError(reply) {
			continue
		}
		dst = append(dst, reply...)
		if !readonly && !mayBeDone(reply) && slices.ContainsFunc(p.Replies, mayBeDone) {
			dst = append(dst[:len(dst)-len("\r\n")], partlyText...)
		}
		return dst
	}
	switch p.Kind {
	case command.JoinArray:
		return p.appendArray(dst)
	case command.JoinSum:
		return p.appendSum(dst, len(p.Replies))
	case command.JoinCount:
		return p.appendSum(dst, len(p.Replies)/2)
	case command.JoinMin:
		return p.appendMin(dst)
	case command.JoinSame:
		return p.appendSame(dst)
	default: // every part replied OK
		return append(dst, p.Replies[0]...)
	}
}

// partlyText is appended to a part's error if another part may have been executed.
const partlyText = "; other keys of the command may have been written, outcome unknown\r\n"

// DroppedText replaces a reply that exceeds the memory budget.
const DroppedText = "-ERR the command was executed, but its reply needs more memory than the proxy has left (node-memory-limit)\r\n"

// mayBeDone reports whether the part that produced this reply may have been executed.
func mayBeDone(reply []byte) bool {
	return !resp.IsError(reply) || bytes.Contains(reply, []byte("outcome unknown")) || string(reply) == DroppedText
}

// appendArray merges the parts' array elements in key order.
func (p *Parts) appendArray(dst []byte) []byte {
	p.cursor = p.cursor[:0]
	for _, reply := range p.Replies {
		_, header, ok := resp.ArrayLen(reply)
		if !ok {
			return AppendUnexpected(dst)
		}
		p.cursor = append(p.cursor, header)
	}
	start := len(dst)
	dst = resp.AppendArray(dst, len(p.Order))
	for _, part := range p.Order {
		rest := p.Replies[part][p.cursor[part]:]
		size := resp.BulkSize(rest)
		if size == 0 {
			return AppendUnexpected(dst[:start])
		}
		dst = append(dst, rest[:size]...)
		p.cursor[part] += size
	}
	for i, reply := range p.Replies {
		if p.cursor[i] != len(reply) {
			return AppendUnexpected(dst[:start])
		}
	}
	return dst
}

// appendSum adds up the first replies, whose count is given by added, and subtracts the rest.
func (p *Parts) appendSum(dst []byte, added int) []byte {
	var sum int64
	for i, reply := range p.Replies {
		n, ok := resp.Int(reply)
		if !ok {
			return AppendUnexpected(dst)
		}
		if i >= added {
			n = -n
		}
		sum += n
	}
	return resp.AppendInt(dst, sum)
}

// appendMin appends the element-wise minimum of integer arrays, so that SCRIPT EXISTS returns 1 only for a script that every group
// has.
func (p *Parts) appendMin(dst []byte) []byte {
	var least []int64
	for i, reply := range p.Replies {
		parsed, _, err := resp.ParseReply(reply)
		if err != nil || parsed.Kind != resp.KindArray || i > 0 && len(parsed.Array) != len(least) {
			return AppendUnexpected(dst)
		}
		for k, element := range parsed.Array {
			if i == 0 {
				least = append(least, element.Int)
			}
			least[k] = min(least[k], element.Int)
		}
	}
	dst = resp.AppendArray(dst, len(least))
	for _, n := range least {
		dst = resp.AppendInt(dst, n)
	}
	return dst
}

func (p *Parts) appendSame(dst []byte) []byte {
	for i, reply := range p.Replies {
		if string(reply) != string(p.Replies[0]) {
			return resp.AppendError(dst, "ERR groups returned different replies (replies 1 and "+
				strconv.Itoa(i+1)+" differ): retry the command, and compare the server versions in CODIS.GROUPS")
		}
	}
	return append(dst, p.Replies[0]...)
}

// AppendUnexpected appends the error for a reply of the wrong shape.
func AppendUnexpected(dst []byte) []byte {
	return resp.AppendError(dst, "ERR a server returned an unexpected reply to its part of the command")
}

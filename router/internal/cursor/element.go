package cursor

import (
	"hash/fnv"
	"strconv"

	"codis/router/internal/merge"
	"codis/router/resp"
)

// Each server process orders elements differently, so an element cursor identifies its process (COMMANDS S8):
//
//	| 18 bits: hash of the run ID | 35 bits: the server's cursor |
//
// On another process the iteration restarts. Truncating a server's cursor repeats some elements and misses none.
const (
	positionBits = 35
	processBits  = 18
)

// processHash returns the non-zero hash of a run ID that a cursor stores.
func processHash(runID string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(runID))
	return max(h.Sum64()&(1<<processBits-1), 1)
}

// Element is the cursor of one HSCAN, SSCAN or ZSCAN call: a position, and the process that it is valid for.
type Element struct{ position, process uint64 }

// ParseElement decodes a cursor for the server with runID, which is empty if unknown. ok is false for a non-number.
func ParseElement(args [][]byte, runID string) (c Element, ok bool) {
	cursor, err := strconv.ParseUint(string(args[2]), 10, 64)
	if err != nil {
		return c, false
	}
	c = Element{position: cursor & (1<<positionBits - 1), process: cursor >> positionBits}
	if runID != "" && c.process != processHash(runID) {
		c.position = 0
	}
	return c, true
}

// AppendRequest appends the command with the server's cursor.
func (c *Element) AppendRequest(dst []byte, args [][]byte) []byte {
	dst = resp.AppendArray(dst, len(args))
	for i, arg := range args {
		if i == 2 {
			dst = resp.AppendBulkString(dst, strconv.FormatUint(c.position, 10))
		} else {
			dst = resp.AppendBulk(dst, arg)
		}
	}
	return dst
}

// AppendReply appends the reply with the client's cursor, which restarts the scan if another process replied.
func (c *Element) AppendReply(dst, reply []byte, runID string) []byte {
	_, header, ok := resp.ArrayLen(reply)
	if !ok {
		return append(dst, reply...) // an error reply
	}
	position, rest := resp.CutBulk(reply[header:])
	next, err := strconv.ParseUint(string(position), 10, 64)
	if err != nil {
		return merge.AppendUnexpected(dst)
	}
	replier := processHash(runID)
	switch {
	case c.position != 0 && replier != c.process:
		next = replier << positionBits
	case next != 0:
		next = replier<<positionBits | next&(1<<positionBits-1)
	}
	dst = append(dst, reply[:header]...)
	dst = resp.AppendBulkString(dst, strconv.FormatUint(next, 10))
	return append(dst, rest...)
}

// Restart rewinds to the first element.
func (c *Element) Restart() { c.position = 0 }

package resp

import (
	"bytes"
	"crypto/rand"
	"errors"
	"math"
	"slices"
)

var errOutOfStep = errors.New("the server's reply is malformed, probably by a line break in an error or status text")

// verify checks that the server has sent nothing beyond the replies that were read. Servers can copy a line break from an argument
// into an error or status text, whose remainder would pass for the next reply. A server names an unknown command in its error even
// while it is busy or loading.
func (c *Client) verify() error {
	token := []byte(rand.Text())
	if _, err := c.conn.Write(AppendCommand(nil, token)); err != nil {
		return err
	}
	replies, _, err := c.read(1)
	if err == nil && !(IsError(replies[0]) && bytes.Contains(replies[0], token)) {
		return errOutOfStep
	}
	return err
}

// hasLineBreak reports whether an argument of the encoded requests has a line feed. It assumes so for a part of a request.
func hasLineBreak(requests []byte) bool {
	scan := Scanner{Limits: Limits{MaxBulk: math.MaxInt, MaxArgs: math.MaxInt}}
	for len(requests) > 0 {
		n, _ := scan.Next(requests)
		if n == 0 || slices.ContainsFunc(scan.Args(), func(arg []byte) bool { return bytes.IndexByte(arg, '\n') >= 0 }) {
			return true
		}
		requests = requests[n:]
	}
	return false
}

// isFixedStatus reports whether a status reply is one of those that servers send for their own commands.
func isFixedStatus(line []byte) bool {
	switch string(line) {
	case "OK", "QUEUED", "PONG", "none", "string", "list", "set", "zset", "hash", "stream":
		return true
	}
	return false
}

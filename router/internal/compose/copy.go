package compose

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"

	"codis/router/resp"
)

// copyKey runs COPY.
func (c *Call) copyKey() ([]byte, error) {
	replies, err := c.query(c.step(0, "MEMORY USAGE"))
	if err = cmp.Or(err, c.admit(replies[0].Int)); err != nil {
		return nil, err
	}
	reply := c.Exec(c.step(0, "DUMP"), c.step(0, "PTTL"))
	if resp.IsError(reply) {
		return nil, Refusal(reply)
	}
	read, _, _ := resp.ParseReply(reply)
	if read.Array[0].IsNil() || read.Array[1].Int == -2 {
		return resp.AppendInt(nil, 0), nil
	}
	restore := c.step(1, "RESTORE", restoreTTL(read.Array[1].Int), read.Array[0].Text())
	restore.Args = append(restore.Args, c.Args[3:]...) // REPLACE
	switch reply = c.Do(restore)[0]; {
	case bytes.HasPrefix(reply, []byte("-BUSYKEY")):
		return resp.AppendInt(nil, 0), nil
	case !resp.IsError(reply):
		return resp.AppendInt(nil, 1), nil
	case isUnsupported(Refusal(reply)):
		return nil, ErrNeedsRule
	}
	return nil, Refusal(reply)
}

// restoreTTL converts a reply to PTTL to an argument of RESTORE, for which 0 means none.
func restoreTTL(pttl int64) string { return strconv.FormatInt(max(cmp.Or(pttl, 1), 0), 10) }

// isUnsupported reports whether a server lacks a command, or cannot read another's DUMP payloads. A rule's job needs neither.
func isUnsupported(err error) bool {
	return slices.ContainsFunc([]string{"-noperm", "-err unknown", "unknown redis command", "acl failure in script", "can't run this command", "dump payload version"},
		func(part string) bool { return strings.Contains(strings.ToLower(err.Error()), part) })
}

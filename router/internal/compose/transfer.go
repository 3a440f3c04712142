package compose

import (
	"bytes"
	"cmp"
	"strconv"

	"codis/router/resp"
)

const (
	// maxTransfers is how often a source that keeps changing is copied.
	maxTransfers = 16

	errNoSuchKey Refusal = "-ERR no such key\r\n"
	errContended Refusal = "-ERR another client has changed the source during the rename\r\n"
)

// transfer runs COPY, RENAME or RENAMENX. The source is deleted only if the destination has its latest value. For a rename, Servers
// must use a dedicated connection for the source.
func (c *Call) transfer() ([]byte, error) {
	replies, err := c.query(c.step(0, "MEMORY USAGE"))
	if err = cmp.Or(err, c.admit(replies[0].Int)); err != nil {
		return nil, err
	}
	for attempt := 0; attempt < maxTransfers && err == nil; attempt++ {
		var copied bool
		switch copied, err = c.copy(attempt > 0 || c.Name == "rename" || len(c.Args) > 3); {
		case c.Name == "copy" && copied:
			return resp.AppendInt(nil, 1), nil
		case c.Name == "copy" && err == errNoSuchKey, !copied && err == nil:
			return resp.AppendInt(nil, 0), nil
		case err != nil && attempt == 0:
			return nil, err
		case err != nil:
			continue
		}
		switch reply := c.Exec(c.step(0, "UNLINK")); {
		case resp.IsError(reply):
			err = Refusal(reply)
		case !bytes.HasPrefix(reply, []byte("*1\r\n")): // the source has changed
		case c.Name == "rename":
			return resp.AppendSimple(nil, "OK"), nil
		default:
			return resp.AppendInt(nil, 1), nil
		}
	}
	if err == nil || err == errNoSuchKey {
		err = errContended
	}
	text := err.Error()
	return nil, Refusal(text[:len(text)-2] + "; the destination already has a copy of the source\r\n")
}

// copy writes the source's value and TTL to the destination. It returns false if that exists and must not be replaced.
func (c *Call) copy(replaces bool) (bool, error) {
	var read []resp.Reply
	var err error
	if steps := []Step{c.step(0, "WATCH"), c.step(0, "DUMP"), c.step(0, "PTTL")}; c.Name != "copy" {
		read, err = c.query(steps...)
		read = read[1:]
	} else if reply := c.Exec(steps[1:]...); resp.IsError(reply) {
		err = Refusal(reply)
	} else {
		parsed, _, _ := resp.ParseReply(reply)
		read = parsed.Array
	}
	if err != nil || read[0].IsNil() || read[1].Int == -2 {
		return false, cmp.Or(err, error(errNoSuchKey))
	}
	ttl := max(cmp.Or(read[1].Int, 1), 0) // for RESTORE, 0 means none
	restore := c.step(1, "RESTORE", strconv.FormatInt(ttl, 10), read[0].Text())
	if replaces {
		restore.Args = append(restore.Args, "REPLACE")
	}
	reply := c.Do(restore)[0]
	if resp.IsError(reply) && !bytes.HasPrefix(reply, []byte("-BUSYKEY")) {
		return false, Refusal(reply[:len(reply)-2]) + "; the source remains\r\n"
	}
	return !resp.IsError(reply), nil
}

package router

import (
	"slices"
	"strconv"

	"codis/router/internal/merge"
	"codis/router/resp"
)

const (
	multiFrame = "*1\r\n$5\r\nMULTI\r\n"
	execFrame  = "*1\r\n$4\r\nEXEC\r\n"
)

func appendSelect(dst []byte, db int) []byte {
	return resp.AppendCommandStrings(dst, "SELECT", strconv.Itoa(db))
}

// appendFrames appends MULTI, the commands and EXEC for a connection. It selects each command's database, and finally restores the
// connection's own. The SELECTs are inside the transaction, so that they cannot fail independently of it.
func (tx *transaction) appendFrames(dst []byte, b *backend, commands []int) ([]byte, replyEdits) {
	var edits replyEdits
	db := b.key.db()
	use := func(next, written int) {
		if next != db {
			db, dst, edits.hidden = next, appendSelect(dst, next), append(edits.hidden, written+len(edits.hidden))
		}
	}
	dst = append(dst, multiFrame...)
	for k, i := range commands {
		c := &tx.commands[i]
		if denied := c.denied; denied != nil { // send PING as a placeholder for the denied command
			dst = append(dst, pingFrame...)
			edits.change(k, func([]byte) []byte { return denied })
			continue
		}
		use(c.db, k)
		if c.audit != nil {
			dst = edits.audit(dst, k, c.audit.start)
		}
		for _, step := range c.login {
			dst, edits.hidden = append(dst, step...), append(edits.hidden, k+len(edits.hidden))
		}
		if scan := c.scan; scan != nil {
			edits.change(k, func(reply []byte) []byte { return scan.AppendReply(nil, reply, b.srv.runID) })
		}
		if c.rewrite != nil {
			edits.change(k, c.rewrite.finish)
		}
		dst = append(dst, c.rewrite.frameFor(tx.frame(i))...)
		if c.login != nil {
			at := k + 1 + len(edits.hidden)
			dst = appendLogout(dst, b)
			edits.hidden, edits.logouts = append(edits.hidden, at), append(edits.logouts, at)
		}
		if c.audit != nil {
			dst = edits.audit(dst, k+1, c.audit.end)
		}
	}
	use(b.key.db(), len(commands))
	return append(dst, execFrame...), edits
}

// replyEdits turns a server's reply to EXEC into the client's. Positions are those in the server's reply.
type replyEdits struct {
	// changes maps a position to the function that converts its reply.
	changes map[int]func(reply []byte) []byte
	// hidden lists the positions of internal commands, in ascending order.
	hidden []int
	// logouts lists the positions of the internal AUTH commands that restore the connection's user after a script.
	logouts []int
	// audits maps the position of each internal ACL LOG to the function that reads its reply.
	audits map[int]func(reply []byte)
}

// audit appends an ACL LOG after the given number of the client's commands.
func (e *replyEdits) audit(dst []byte, written int, read func(reply []byte)) []byte {
	if e.audits == nil {
		e.audits = map[int]func([]byte){}
	}
	at := written + len(e.hidden)
	e.audits[at], e.hidden = read, append(e.hidden, at)
	return append(dst, aclLogFrame...)
}

// change registers an edit for the reply to the client's k-th command, which is about to be appended.
func (e *replyEdits) change(k int, edit func(reply []byte) []byte) {
	if e.changes == nil {
		e.changes = map[int]func([]byte) []byte{}
	}
	e.changes[k+len(e.hidden)] = edit
}

func (e replyEdits) apply(reply []byte, b *backend) []byte {
	count, at, ok := resp.ArrayLen(reply)
	if !ok || count < 0 {
		if e.logouts != nil && isUnreadable(reply) {
			checkLogout(b, reply)
		}
		return reply
	}
	for i, rest := 0, reply[at:]; e.audits != nil && i < count; i++ {
		var element resp.ReplyScanner
		n, _ := element.Next(rest)
		if read := e.audits[i]; read != nil {
			read(rest[:n])
		}
		rest = rest[n:]
	}
	dst := resp.AppendArray(nil, count-len(e.hidden))
	for i := 0; at < len(reply); i++ {
		var element resp.ReplyScanner
		n, _ := element.Next(reply[at:])
		switch edit := e.changes[i]; {
		case n == 0:
			return merge.AppendUnexpected(dst[:0])
		case len(e.hidden) > 0 && e.hidden[0] == i:
			e.hidden = e.hidden[1:]
			if slices.Contains(e.logouts, i) {
				checkLogout(b, reply[at:at+n])
			}
		case edit != nil:
			dst = append(dst, edit(reply[at:at+n])...)
		default:
			dst = append(dst, reply[at:at+n]...)
		}
		at += n
	}
	return dst
}

package router

import (
	"bytes"
	"fmt"
	"slices"

	"codis/router/acl"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// auditedEntries is the number of entries of ACL LOG that an audit reads.
const auditedEntries = 8

var aclLogFrame = resp.AppendCommandStrings(nil, "ACL", "LOG", fmt.Sprint(auditedEntries))

// ignoredDenialText starts the reply to a call that has caught a denial.
const ignoredDenialText = "-CROSSSLOT the script has used a key outside its slot and ignored the error, so its result is wrong"

// aclAudit detects that a confined call has hidden a denial with pcall, from the server's ACL LOG before and after it (COMMANDS N8).
type aclAudit struct {
	user   string
	caller *acl.User
	before []scripts.Denial
	// denied is set by end if the ACL has denied the call an access outside its scope, which is in last.
	denied bool
	last   scripts.Denial
}

func (a *aclAudit) start(log []byte) { a.before = scripts.Denials(log, a.user) }

// end sets denied from the ACL LOG after the call. It ignores denials that are due to the caller's own permissions, since the caller
// would also get those on a single server.
func (a *aclAudit) end(log []byte) {
	added := slices.DeleteFunc(scripts.Denials(log, a.user), func(d scripts.Denial) bool { return slices.ContainsFunc(a.before, d.Equal) })
	a.denied = len(added) == auditedEntries // there may be more
	for _, d := range added {
		name, _, _ := bytes.Cut(d.Object, []byte("|"))
		if d.IsKey && a.caller.MayRead(string(d.Object)) || !d.IsKey && slices.Contains(confinedCommands, string(bytes.ToLower(name))) {
			a.last, a.denied = d, true
		}
	}
}

// follow requests the ACL LOG after a call that has just been sent, and completes the call once both replies have arrived. The call's
// own reply can come last, if it has to wait for replicas.
func (a *aclAudit) follow(b *backend, q *request, w *rewrite) {
	var held []byte
	missing := 2
	arrive := func() {
		if missing--; missing == 0 {
			b.l.complete(q, w.finish(held))
		}
	}
	q.then = func(_ *loop, _ *request, reply []byte) { held = bytes.Clone(reply); arrive() }
	b.request(aclLogFrame, func(log []byte) { a.end(log); arrive() }).setup = true
}

// audited returns the rewrite for a call that the ACL confines with script-keys check. After a denial, it asks for the key's rule.
func (c *scriptCall) audited(a *aclAudit) *rewrite {
	c.Request = c.keep(cloneArgs(c.Args[:3+len(c.Inputs().Keys)]))
	return &rewrite{finish: func(reply []byte) []byte {
		if !a.denied {
			return reply
		}
		if !isKeyDenial(reply) && !isCommandDenial(reply) {
			reply = []byte(ignoredDenialText)
		}
		if c.shape.rehearsals = strayRehearsals; a.last.IsKey {
			_ = c.stopped(&scripts.Report{Commands: [][][]byte{{[]byte("del"), a.last.Object}}, Stopped: true, Wrote: c.entry.Writes})
		} else {
			c.history.lists = true
		}
		return fmt.Appendf(nil, "%s (with script-keys check, this call may use only the slot of its keys, and no SELECT; its other writes remain)\r\n", bytes.TrimSpace(reply))
	}}
}

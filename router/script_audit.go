package router

import (
	"bytes"
	"slices"

	"codis/router/acl"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// aclLogFrame requests enough entries that other connections cannot displace a call's own.
var aclLogFrame = resp.AppendCommandStrings(nil, "ACL", "LOG", "4")

// ignoredDenialText starts the reply to a call that has caught a denial.
const ignoredDenialText = "-CROSSSLOT the script has used a key outside its slot and ignored the error, so its result is wrong; its other writes remain"

// aclAudit detects that a confined call has hidden a denial with pcall, from the server's ACL LOG before and after it (COMMANDS N8).
type aclAudit struct {
	user   string
	caller *acl.User
	before scripts.Denial
	// denied is set by end if the ACL has denied the call an access outside its scope.
	denied bool
}

func (a *aclAudit) start(log []byte) { a.before = scripts.LastDenial(log, a.user) }

// end sets denied from the ACL LOG after the call. It ignores denials that are due to the caller's own permissions, since the caller
// would also get those on a single server.
func (a *aclAudit) end(log []byte) {
	d := scripts.LastDenial(log, a.user)
	name, _, _ := bytes.Cut(d.Object, []byte("|"))
	isOwn := d.IsKey && a.caller.MayRead(string(d.Object)) || !d.IsKey && slices.Contains(confinedCommands, string(bytes.ToLower(name)))
	a.denied = isOwn && d.Follows(a.before)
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

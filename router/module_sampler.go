package router

import (
	"bytes"
	"slices"

	"codis/router/affinity"
	"codis/router/command"
	"codis/router/resp"
)

// A module sample checks up to maxModuleArgs arguments of up to maxModuleArg bytes.
const maxModuleArgs, maxModuleArg = 16, 512

// sampleModule detects undeclared keys in a command that was learned from a server. An argument counts as a key if it names one of
// the same type as the command's first key. The check is sent on b after the command, so it also sees keys that the command
// creates.
func (sa *keySampler) sampleModule(s *session, b *backend, r *affinity.Request) {
	l := sa.l
	if _, whole := l.table.Placement.DatabaseSlot(r.DB); whole || !l.table.Limits.SampleScripts || len(r.Keys) == 0 || len(r.Args) == 1+len(r.Keys) || r.DB != b.key.db() {
		return
	}
	schedule := shapeOf(&sa.modules, l.table.Placement, r)
	if l.now < schedule.next || !sa.affords(schedule) {
		return
	}
	sa.pay(schedule)
	names := [][]byte{r.Args[r.Keys[0]]}
	for at, arg := range r.Args {
		if at > 0 && len(names) <= maxModuleArgs && len(arg) <= maxModuleArg && !slices.Contains(r.Keys, at) {
			names = append(names, arg)
		}
	}
	run, db, exists := affinity.NewScriptRun(l.table.Placement, r), r.DB, command.Lookup([]byte("exists"))
	var own string
	origin := s.origin(r.Cmd)
	for i, name := range names {
		name = bytes.Clone(name)
		b.request(resp.AppendCommand(nil, []byte("TYPE"), name), func(reply []byte) {
			if i == 0 {
				own = string(reply)
			} else if string(reply) == own && own[0] == '+' && own != "+none\r\n" {
				run.Access(&affinity.Request{DB: db, Cmd: exists, Args: [][]byte{nil, name}, Keys: []int{1}})
			}
			if i == len(names)-1 {
				_, _ = l.colocator.conclude(s, origin, run, true)
			}
		})
	}
}

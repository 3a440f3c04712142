package traffic

import (
	"slices"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
)

// advisor records which keys a capture uses together, as a node would.
type advisor struct {
	record  affinity.Record
	script  *affinity.ScriptRun
	scripts affinity.CapturedScripts
	open    map[string]*transaction // by client
}

type transaction struct {
	affinity.Transaction
	slot  int
	multi bool
}

func (a *advisor) observe(c call) {
	if c.client != fromScript {
		a.endScript()
	}
	r := affinity.Parse(nil, c.db, c.args)
	if r == nil && command.IsSearch(string(c.args[0])) && c.db < topology.MaxDatabases {
		a.record = a.record.With(affinity.Use{Kind: topology.AffinityCommand, Keys: []affinity.Key{{DB: c.db}}})
	}
	if r == nil || slices.ContainsFunc(r.Keys, c.truncated) {
		return
	}
	if c.client == fromScript {
		if a.script != nil {
			a.script.Access(r)
		}
		return
	}
	if t := a.open[c.client]; a.scripts.Adjust(r) && (t == nil || !t.multi) {
		return
	}
	if r.Cmd.RunsScript() {
		a.script = affinity.NewScriptRun(nil, r)
	}
	slot := r.Slot(nil)
	if slot == affinity.SeveralSlots && r.Cmd.Policy != command.PolicySplit && !r.Spreads() && !r.TransfersBetweenIDs() && !slices.Contains(polledCommands, r.Cmd.Name) {
		a.record = a.record.With(affinity.Use{Kind: topology.AffinityCommand, Keys: r.AppendKeys(nil)})
	}
	if c.client != "" {
		a.transaction(c.client, r, slot)
	}
}

func (a *advisor) transaction(client string, r *affinity.Request, slot int) {
	t, name := a.open[client], r.Cmd.Name
	if t == nil && (name == "multi" || name == "watch") {
		t = &transaction{slot: affinity.NoSlot}
		a.open[client] = t
	}
	switch {
	case t == nil:
	case name == "multi":
		t.multi = true
	case name == "exec" || name == "discard" || name == "reset" || name == "unwatch" && !t.multi:
		if t.slot == affinity.SeveralSlots {
			a.record = a.record.With(t.Use())
		}
		delete(a.open, client)
	case t.multi || name == "watch":
		t.slot = affinity.Join(t.slot, slot)
		if t.Add(r); !t.multi {
			t.Watch()
		}
	}
}

func (a *advisor) endScript() {
	if use, strayed := a.script.Use(); strayed {
		a.record = a.record.With(use)
	}
	a.script = nil
}

// commands returns the suggestions for a new cluster without rules.
func (a *advisor) commands() (commands []string) {
	a.endScript()
	for _, s := range affinity.Suggest(&topology.State{Format: topology.StateFormat}, a.record) {
		commands = append(commands, s.Commands...)
	}
	return commands
}

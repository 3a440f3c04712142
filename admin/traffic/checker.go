package traffic

import (
	"bytes"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
)

// Failure reasons that do not come from the command table.
const (
	whyUnknown     = "unknown command; it works if the servers have it, see codis docs modules"
	whySlots       = "keys in different slots: use a common hash tag, as in {user1}:a and {user1}:b"
	whyTransaction = "in a transaction that spans slots: use a common hash tag, or a co-location rule"
	whyScript      = "the script accesses undeclared keys in another slot"
)

// noSlot is the slot of commands without keys.
const noSlot = -1

// checker determines which commands of a capture would fail. It tracks transactions and scripts across commands.
type checker struct {
	// clients holds the clients that are in a transaction or watching keys.
	clients map[string]*client
	scripts affinity.CapturedScripts
	// script is the most recent script. MONITOR lists a script's commands directly after it.
	script struct {
		name   string
		run    *affinity.ScriptRun
		failed bool
	}
}

// client is the state of a client that has sent MULTI or WATCH.
type client struct {
	affinity.Transaction
	slot          int
	multi, failed bool
	// spans is the command that has left the slot, while it is unknown whether the transaction is a batch.
	spans [][]byte
}

// check returns the name of the failing command and the reason. The reason is empty if the call would succeed. An EXEC is replaced
// with the command that makes it fail.
func (j *checker) check(c *call) (name, why string) {
	row := command.Lookup(c.args[0])
	if row != nil {
		row = row.Resolve(c.args)
	}
	if c.client == fromScript {
		return j.inScript(row, *c)
	}
	if row == nil {
		return strings.ToUpper(string(c.args[0])), whyUnknown
	}
	name = strings.ToUpper(strings.ReplaceAll(row.Name, "|", " "))
	if !row.Supported() {
		return name, strings.TrimPrefix(row.Text, "ERR ")
	}
	slot, why := slotOf(row, *c)
	r := affinity.Parse(nil, c.db, c.args)
	if open := j.clients[c.client]; r != nil && j.scripts.Adjust(r) && (open == nil || !open.multi) {
		j.script.run = nil
		return name, ""
	}
	if r != nil && row.RunsScript() {
		if why == whySlots && r.Slot(nil) != affinity.SeveralSlots { // the other entries of KEYS are no keys
			slot, why = r.Slot(nil), ""
		}
		j.script.name, j.script.run, j.script.failed = name, affinity.NewScriptRun(nil, r), why != ""
	}
	if r != nil && (row.Policy == command.PolicySplit || r.Spreads() || r.TransfersBetweenIDs()) {
		slot, why = r.Slot(nil), "" // it is split only in a batch
	}
	if open := j.clients[c.client]; why == "" {
		if why = j.transaction(row, r, c.client, slot); why != "" && row.Name == "exec" {
			name, c.args = strings.ToUpper(string(open.spans[0])), open.spans
		}
	}
	return name, why
}

// inScript checks a command issued by a script against the slot of the script's declared keys.
func (j *checker) inScript(row *command.Command, c call) (name, why string) {
	if row == nil || j.script.run == nil || j.script.failed {
		return "", ""
	}
	if r := affinity.Parse(nil, c.db, c.args); r == nil || !j.script.run.Access(r) {
		return "", ""
	}
	j.script.failed = true // report each script run only once
	return j.script.name, whyScript
}

// transaction checks a command against the slot of its client's open transaction, unless that is a batch. r may be nil.
func (j *checker) transaction(row *command.Command, r *affinity.Request, from string, slot int) (why string) {
	if from == "" {
		return ""
	}
	now := j.clients[from]
	switch row.Name {
	case "multi", "watch":
		if now == nil {
			now = &client{slot: noSlot}
			j.clients[from] = now
		}
		if now.multi = row.Name == "multi"; !now.multi {
			now.Watch()
		}
	case "exec", "discard", "unwatch", "reset":
		if delete(j.clients, from); row.Name == "exec" && now != nil && now.spans != nil && !now.failed && now.Use().Kind != topology.AffinityBatch {
			return whyTransaction
		}
		return ""
	}
	if now == nil || r == nil || !now.multi && row.Name != "watch" {
		return ""
	}
	now.Add(r)
	if now.slot = affinity.Join(now.slot, slot); now.slot == affinity.SeveralSlots && now.spans == nil {
		for _, arg := range r.Args {
			now.spans = append(now.spans, bytes.Clone(arg))
		}
	}
	if now.spans == nil || now.failed || now.MayBeBatch() {
		return ""
	}
	now.failed = true // report each transaction only once
	return whyTransaction
}

// polledCommands lists the blocking commands whose keys the router polls individually, so they may span slots.
var polledCommands = []string{"blpop", "brpop", "bzpopmin", "bzpopmax"}

// slotOf returns the slot of a command's keys, or the reason why they cannot be routed.
func slotOf(row *command.Command, c call) (slot int, why string) {
	if !row.CheckArity(len(c.args)) {
		return noSlot, "" // the command also failed on the original server
	}
	keys, err := row.AppendKeys(nil, c.args)
	if err != nil || len(keys) == 0 || row.Policy == command.PolicySplit || slices.Contains(polledCommands, row.Name) {
		return noSlot, ""
	}
	slot = topology.SlotOf(c.args[keys[0]])
	for _, key := range keys[1:] {
		if c.truncated(key) || c.truncated(keys[0]) {
			continue
		}
		if topology.SlotOf(c.args[key]) != slot {
			return noSlot, whySlots
		}
	}
	if err := row.Check(c.args, topology.SlotOf); err != nil {
		return noSlot, strings.TrimPrefix(err.Error(), "ERR ")
	}
	return slot, ""
}

// isInternal reports whether a command is replication or Codis 3 migration traffic, which no application sends.
func isInternal(name []byte) bool {
	name = bytes.ToLower(name)
	for _, own := range []string{"slotsmgrt", "slotsrestore", "slotsdel", "slotscheck", "replconf", "psync", "sync"} {
		if bytes.HasPrefix(name, []byte(own)) {
			return true
		}
	}
	return false
}

package traffic

import (
	"bytes"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
)

// Why a command would fail, where the command's own text does not say it.
const (
	whyUnknown     = "unknown command; it works if the servers have it, see codis docs modules"
	whySlots       = "keys in different slots: use a common hash tag, as in {user1}:a and {user1}:b"
	whyTransaction = "in a transaction that spans slots: use a common hash tag, or CODIS.CONFIG SET transactions split"
	whyScript      = "the script accesses undeclared keys in another slot"
)

// noSlot is the slot of commands without keys.
const noSlot = -1

// judge finds out what becomes of commands. It knows what has gone before.
type judge struct {
	// clients are those in a transaction, or with a key that they watch.
	clients map[string]*client
	// script is the last one: what scripts do comes right behind them.
	script struct {
		name   string
		run    *affinity.ScriptRun
		failed bool
	}
}

// client is one that has sent MULTI or WATCH.
type client struct {
	slot          int
	multi, failed bool
}

// judge returns the command that would fail and why, or nothing.
func (j *judge) judge(c call) (name, why string) {
	row := command.Lookup(c.args[0])
	if row != nil {
		row = row.Resolve(c.args)
	}
	if c.client == fromScript {
		return j.inScript(row, c)
	}
	if row == nil {
		return strings.ToUpper(string(c.args[0])), whyUnknown
	}
	name = strings.ToUpper(strings.ReplaceAll(row.Name, "|", " "))
	if !row.Supported() {
		return name, strings.TrimPrefix(row.Text, "ERR ")
	}
	slot, why := slotOf(row, c)
	r := affinity.Parse(nil, c.db, c.args)
	if r != nil && row.RunsScript() {
		j.script.name, j.script.run, j.script.failed = name, affinity.NewScriptRun(nil, r), why != ""
	}
	if r != nil && row.Policy == command.PolicySplit {
		slot = r.Slot(nil) // in a transaction, it is not split by default
	}
	if why == "" {
		why = j.transaction(row, c.client, slot)
	}
	return name, why
}

// inScript judges what a script does: where it runs follows from the keys that it declares.
func (j *judge) inScript(row *command.Command, c call) (name, why string) {
	if row == nil || j.script.run == nil || j.script.failed {
		return "", ""
	}
	if r := affinity.Parse(nil, c.db, c.args); r == nil || !j.script.run.Access(r) {
		return "", ""
	}
	j.script.failed = true // once for each run
	return j.script.name, whyScript
}

// transaction judges a command by what the same client has sent before.
func (j *judge) transaction(row *command.Command, from string, slot int) (why string) {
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
		now.multi = row.Name == "multi"
	case "exec", "discard", "unwatch", "reset":
		delete(j.clients, from)
		return ""
	}
	if now == nil || slot == noSlot || !now.multi && row.Name != "watch" {
		return ""
	}
	if now.slot == noSlot {
		now.slot = slot
	}
	if now.slot == slot && slot != affinity.SeveralSlots || now.failed {
		return ""
	}
	now.failed = true // once for each transaction
	return whyTransaction
}

// oneByOne are the commands whose keys are asked one after another, whatever their slots are.
var oneByOne = []string{"blpop", "brpop", "bzpopmin", "bzpopmax"}

// slotOf returns the slot of a command's keys, or why there is none.
func slotOf(row *command.Command, c call) (slot int, why string) {
	if !row.CheckArity(len(c.args)) {
		return noSlot, "" // it has failed where it comes from
	}
	keys, err := row.AppendKeys(nil, c.args)
	if err != nil || len(keys) == 0 || row.Policy == command.PolicySplit || slices.Contains(oneByOne, row.Name) {
		return noSlot, ""
	}
	slot = topology.SlotOf(c.args[keys[0]])
	for _, key := range keys[1:] {
		if c.cut(key) || c.cut(keys[0]) {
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

// internal says whether a command is one of the servers and proxies among themselves: no application sends it.
func internal(name []byte) bool {
	name = bytes.ToLower(name)
	for _, own := range []string{"slotsmgrt", "slotsrestore", "slotsdel", "slotscheck", "replconf", "psync", "sync"} {
		if bytes.HasPrefix(name, []byte(own)) {
			return true
		}
	}
	return false
}

package admin

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

func historyOperations() []Operation {
	return []Operation{{
		Name: "CODIS.HISTORY", HTTP: "history GET /history?count=100", Do: operation.Read((*Ops).history),
		Help:     "Show the change history, newest first",
		Examples: []string{"codis history", "codis history 100 --json"},
	}}
}

func helpOperations() []Operation {
	return []Operation{{
		Name: "CODIS.PEER", Do: operation.Read((*Ops).peer),
		Help: "Show the cluster ID, node ID and peer address, for joining nodes",
	}, {
		Name: jsonName, Do: operation.Read((*Ops).nothing),
		Help: "Run a CODIS command and return JSON in the format of the HTTP API",
	}, {
		Name: "CODIS.HELP", Do: operation.Read((*Ops).help),
		Help: "Show this help",
	}}
}

type historyRequest struct {
	Count Count `words:"[count]" json:"count" doc:"Maximum number of entries"`
}

// defaultHistory is how many changes are listed when no number is given.
const defaultHistory = 20

// history lists the last changes, newest first.
func (o *Ops) history(_ context.Context, _ Caller, r historyRequest) (List[topology.Change], error) {
	all := o.cfg.Store.State().News()
	list := slices.Clone(all[len(all)-min(int(cmp.Or(r.Count, defaultHistory)), len(all)):])
	slices.Reverse(list)
	return list, nil
}

// Peer is what a node that wants to join must know before the handshake.
type Peer struct {
	ClusterID string `json:"cluster_id"`
	NodeID    string `json:"node_id"`
	PeerAddr  string `json:"peer_addr"`
}

// peer answers a joiner, which asks before it has any credentials.
func (o *Ops) peer(context.Context, Caller, none) (Peer, error) {
	cluster, node, addr := o.cfg.Store.PeerInfo()
	return Peer{ClusterID: cluster, NodeID: node, PeerAddr: addr}, nil
}

type jsonRequest struct {
	Command []string `words:"command [word ...]"`
}

// nothing is never called: run carries out the command behind CODIS.JSON.
func (o *Ops) nothing(context.Context, Caller, jsonRequest) (none, error) { return none{}, nil }

// help returns the text of CODIS.HELP, line by line: the operations, then how replies
// look, then the settings.
func (o *Ops) help(context.Context, Caller, none) (List[string], error) {
	var lines List[string]
	for _, op := range o.operations {
		lines = append(lines, op.Grammar(), "    "+op.Help)
		for _, a := range op.Args {
			if a.Keyword != "" {
				lines = append(lines, "        "+a.Keyword+": "+a.Doc)
			}
		}
		if rows := rowsOf(op.Do.Answer); rows != "" {
			lines = append(lines, "        rows: "+rows)
		}
	}
	lines = append(lines, "",
		"Every node accepts every command. Changes run on the leader and are visible on this node before it replies.",
		"A change replies OK, or an array of OK followed by notes and warnings.",
		"Options may come in any order.",
		"Jobs run in the background, survive leader changes and retry automatically. The reason field explains a blocked job.",
		"Errors start with a code. BADARG NOGROUP NOSERVER NONODE NOJOB NORULE EXISTS BUSY STALE: nothing was changed.",
		"    NOPERM: the user lacks the required role. SERVER: a Redis server is unreachable or unsuitable. NOLEADER: the cluster has no leader.",
		"    UNKNOWN: the change may or may not have been applied; check CODIS.HISTORY.",
		"", "Settings (CODIS.CONFIG SET name value [name value ...]):")
	for _, d := range topology.Definitions() {
		about := string(d.Kind)
		if len(d.Choices) > 0 {
			about = strings.Join(d.Choices, "|")
		}
		switch {
		case d.Secret:
			about += ", secret"
		case d.Default != "":
			about += ", default " + d.Default
		}
		lines = append(lines, fmt.Sprintf("    %s (%s): %s", d.Name, about, d.Help))
	}
	return lines, nil
}

// rowsOf says how the rows of an answer look; empty for an answer without rows.
func rowsOf(answer reflect.Type) string {
	if answer == reflect.TypeFor[Slots]() {
		answer = reflect.TypeFor[List[SlotRange]]()
	}
	if answer.Kind() != reflect.Slice || answer.Elem().Kind() != reflect.Struct || answer.Implements(reflect.TypeFor[operation.Replier]()) {
		return ""
	}
	row := answer.Elem()
	if operation.IsNamed(row) {
		return "name-value pairs"
	}
	var words []string
	for i := range row.NumField() {
		f := row.Field(i)
		if f.Tag.Get("resp") == "-" {
			continue
		}
		word := f.Tag.Get("json")
		if f.Type.Kind() == reflect.Pointer {
			word += "|nil"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

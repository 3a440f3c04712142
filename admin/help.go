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
		Examples: []string{"codis history", "codis history 100 --details --json"},
	}}
}

func helpOperations() []Operation {
	return []Operation{{
		Name: "CODIS.PEER", Do: operation.Read((*Ops).peer),
		Help: "Show the cluster ID, node ID and peer address, for joining nodes",
	}, {
		Name: jsonName, Do: operation.Read((*Ops).jsonPlaceholder),
		Help: "Run a CODIS command and return JSON in the format of the HTTP API",
	}, {
		Name: "CODIS.HELP", Do: operation.Read((*Ops).help),
		Help: "Show this help",
	}}
}

type historyRequest struct {
	Count   Count `syntax:"[count]" json:"count" doc:"Maximum number of entries"`
	Details bool  `syntax:"[DETAILS]" json:"details" doc:"Show each estimate and measurement of a failover's loss, with the lost keys"`
}

// defaultHistory is the default number of entries that CODIS.HISTORY returns.
const defaultHistory = 20

// history lists recent changes, newest first.
func (o *Ops) history(_ context.Context, _ Caller, r historyRequest) (List[topology.Change], error) {
	all := o.cfg.Store.State().Digest()
	if r.Details {
		all = o.cfg.Store.State().News()
	}
	list := slices.Clone(all[len(all)-min(int(cmp.Or(r.Count, defaultHistory)), len(all)):])
	slices.Reverse(list)
	return list, nil
}

// Peer is the information that a joining node needs before the peer handshake.
type Peer struct {
	ClusterID string `json:"cluster_id"`
	NodeID    string `json:"node_id"`
	PeerAddr  string `json:"peer_addr"`
}

// peer replies to a joining node, which has no credentials yet.
func (o *Ops) peer(context.Context, Caller, none) (Peer, error) {
	cluster, node, addr := o.cfg.Store.PeerInfo()
	return Peer{ClusterID: cluster, NodeID: node, PeerAddr: addr}, nil
}

type jsonRequest struct {
	Command []string `syntax:"command [word ...]"`
}

// jsonPlaceholder is the handler registered for CODIS.JSON. It is never called, because Ops.run executes the wrapped command
// instead.
func (o *Ops) jsonPlaceholder(context.Context, Caller, jsonRequest) (none, error) { return none{}, nil }

// help returns the lines of CODIS.HELP: the operations, the reply conventions and the settings.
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

// rowsOf describes the row format of a result type. It returns "" if the type has no rows.
func rowsOf(result reflect.Type) string {
	if result == reflect.TypeFor[Slots]() {
		result = reflect.TypeFor[List[SlotRange]]()
	}
	if result.Kind() != reflect.Slice || result.Elem().Kind() != reflect.Struct || result.Implements(reflect.TypeFor[operation.Replier]()) {
		return ""
	}
	row := result.Elem()
	if operation.IsNamed(row) {
		return "name-value pairs"
	}
	var columns []string
	for i := range row.NumField() {
		f := row.Field(i)
		if f.Tag.Get("resp") == "-" {
			continue
		}
		column := f.Tag.Get("json")
		if f.Type.Kind() == reflect.Pointer {
			column += "|nil"
		}
		columns = append(columns, column)
	}
	return strings.Join(columns, " ")
}

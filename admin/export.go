package admin

import (
	"context"
	"encoding/json"
	"fmt"

	"codis/raftstore/topology"
)

func importOperations() []Operation {
	return []Operation{{
		Name: "CODIS.EXPORT", HTTP: "exportCluster GET /export", Do: read((*Ops).export),
		Help:     "Export groups, slots, settings and nodes as JSON",
		About:    "Passwords are omitted, and named in secrets_left_out. The order is stable, so exports can be diffed.",
		Examples: []string{"codis export > cluster.json"},
	}, {
		Name: "CODIS.IMPORT", HTTP: "importCluster POST /import", Admin: true, Takes: TakesKeys, Do: change((*Ops).importCluster),
		Help: "Import groups, slots and settings into a cluster without groups",
		About: "The input is the output of CODIS.EXPORT or of codis-admin --config-dump (Codis 3). Servers keep their\n" +
			"keys. All are checked before any change, and unusable replicas are skipped. Exports omit passwords:\n" +
			"set backend-password first, or add \"password\" to a group or \"backend-password\" to the settings.\n" +
			"If a master replicates from an external server, or is too old and has a newer replica, the import\n" +
			"needs CUTOVER: see codis docs codis3. Interrupting codis import cancels a waiting cutover.\n" +
			"Disconnecting another client does not, so scripts should retry with NOWAIT instead.",
		Examples: []string{"codis import cluster.json --dry-run", "codis import dump.json --cut-over", "codis export --addr old:19000 | codis import - --addr new:19000"},
	}}
}

// ExportFormat is the version of the format in which Export is written.
const ExportFormat = 1

// Export is all that is needed to build the same cluster again, except for data and
// secrets. Everything is in a stable order, so that two exports can be compared.
type Export struct {
	Format    int                  `json:"codis_export"`
	ClusterID string               `json:"cluster_id"`
	Epoch     uint64               `json:"epoch"`
	Groups    []exportGroup        `json:"groups"`
	Slots     []topology.SlotRange `json:"slots"`
	// Settings holds what differs from the defaults.
	Settings map[string]string `json:"settings"`
	Nodes    []exportNode      `json:"nodes"`
	// SecretsLeftOut names what has to be set again by hand.
	SecretsLeftOut []string `json:"secrets_left_out"`
}

// exportGroup is one group.
type exportGroup struct {
	ID      int            `json:"id"`
	Master  string         `json:"master"`
	Servers []exportServer `json:"servers"`
	// User is the user name for AUTH. An export never has the Password. A person may add it
	// for an import.
	User     string `json:"user,omitempty"`
	Password string `json:"password,omitempty"`
}

// exportServer is one redis-server.
type exportServer struct {
	Addr    string `json:"addr"`
	Zone    string `json:"zone,omitempty"`
	Version string `json:"version"`
}

// exportNode is one node.
type exportNode struct {
	ID       string `json:"id"`
	Addr     string `json:"addr"`
	PeerAddr string `json:"peer_addr"`
	HTTPAddr string `json:"http_addr"`
	Zone     string `json:"zone,omitempty"`
	Version  string `json:"version"`
	Voter    bool   `json:"voter"`
}

// reply answers indented JSON, for people.
func (e Export) reply() any {
	text, err := json.MarshalIndent(e, "", "  ")
	if err != nil {
		return nil // can't happen: texts and numbers always have a JSON form
	}
	return append(text, '\n')
}

func (o *Ops) export(context.Context, Caller, none) (Export, error) {
	return exportOf(o.cfg.Store.State()), nil
}

// passwordOf returns the name of a group's password in SecretsLeftOut.
func passwordOf(group int) string { return fmt.Sprintf("password of group %d", group) }

// exportOf builds the Export of a state. It is pure.
func exportOf(s *topology.State) Export {
	e := Export{
		Format: ExportFormat, ClusterID: s.ClusterID, Epoch: s.Epoch,
		Groups: []exportGroup{}, Slots: []topology.SlotRange{}, Settings: map[string]string{},
		Nodes: []exportNode{}, SecretsLeftOut: []string{},
	}
	for _, id := range sortedKeys(s.Groups) {
		g := s.Groups[id]
		row := exportGroup{ID: id, Master: g.Master}
		for _, srv := range g.Servers {
			row.Servers = append(row.Servers, exportServer{Addr: srv.Addr, Zone: srv.Zone, Version: srv.Version})
		}
		if g.Auth != nil {
			row.User = g.Auth.User
			e.SecretsLeftOut = append(e.SecretsLeftOut, passwordOf(id))
		}
		e.Groups = append(e.Groups, row)
	}
	for _, row := range s.Ranges() {
		if row.Group != 0 {
			e.Slots = append(e.Slots, topology.SlotRange{Start: row.Start, End: row.End, Group: row.Group})
		}
	}
	for _, name := range sortedKeys(s.Settings) {
		// A name that this version does not know might be a secret of a newer one.
		if d, known := topology.FindSetting(name); !known || d.Secret {
			e.SecretsLeftOut = append(e.SecretsLeftOut, "setting "+name)
			continue
		}
		e.Settings[name] = s.Settings[name]
	}
	for _, name := range sortedKeys(s.Users) {
		e.SecretsLeftOut = append(e.SecretsLeftOut, "user "+name)
	}
	for _, id := range sortedKeys(s.Nodes) {
		n := s.Nodes[id]
		e.Nodes = append(e.Nodes, exportNode{ID: id, Addr: n.Addr, PeerAddr: n.PeerAddr, HTTPAddr: n.HTTPAddr,
			Zone: n.Zone, Version: n.Version, Voter: n.Voter})
	}
	return e
}

package importer

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"codis/raftstore/topology"
)

// ExportFormat is the current version of the Export format.
const ExportFormat = 1

// Export describes a cluster without its data and secrets, in a stable order.
type Export struct {
	Format    int                  `json:"codis_export"`
	ClusterID string               `json:"cluster_id"`
	Epoch     uint64               `json:"epoch"`
	Groups    []exportGroup        `json:"groups"`
	Slots     []topology.SlotRange `json:"slots"`
	Rules     []topology.Rule      `json:"rules,omitempty"`
	// Settings holds the settings that differ from their defaults, or from those of earlier versions.
	Settings map[string]string `json:"settings"`
	Nodes    []exportNode      `json:"nodes"`
	// SecretsLeftOut names the secrets that must be set manually.
	SecretsLeftOut []string `json:"secrets_left_out"`
}

type exportGroup struct {
	ID      int            `json:"id"`
	Master  string         `json:"master"`
	Servers []exportServer `json:"servers"`
	// Exports omit Password; an operator may add it for an import.
	User     string `json:"user,omitempty"`
	Password string `json:"password,omitempty"`
}

type exportServer struct {
	Addr    string `json:"addr"`
	Zone    string `json:"zone,omitempty"`
	Site    string `json:"site,omitempty"`
	Version string `json:"version"`
}

type exportNode struct {
	ID       string `json:"id"`
	Addr     string `json:"addr"`
	PeerAddr string `json:"peer_addr"`
	HTTPAddr string `json:"http_addr"`
	Zone     string `json:"zone,omitempty"`
	Site     string `json:"site,omitempty"`
	Version  string `json:"version"`
	Voter    bool   `json:"voter"`
}

// Reply returns indented JSON.
func (e Export) Reply() any {
	text, err := json.MarshalIndent(e, "", "  ")
	if err != nil {
		return nil // unreachable: strings and numbers always encode
	}
	return append(text, '\n')
}

// passwordOf returns the name of a group's password in SecretsLeftOut.
func passwordOf(group int) string { return fmt.Sprintf("password of group %d", group) }

// ExportOf builds the Export of a state.
func ExportOf(s *topology.State) Export {
	e := Export{
		Format: ExportFormat, ClusterID: s.ClusterID, Epoch: s.Epoch, Rules: s.Rules,
		Groups: []exportGroup{}, Slots: []topology.SlotRange{}, Settings: map[string]string{},
		Nodes: []exportNode{}, SecretsLeftOut: []string{},
	}
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		g := s.Groups[id]
		row := exportGroup{ID: id, Master: g.Master}
		for _, srv := range g.Servers {
			row.Servers = append(row.Servers, exportServer{Addr: srv.Addr, Zone: srv.Zone, Site: srv.Site, Version: srv.Version})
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
	settings := s.PortableSettings()
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		// Treat unknown settings as secrets, since they may come from a newer version.
		if d, known := topology.FindSetting(name); !known || d.Secret {
			e.SecretsLeftOut = append(e.SecretsLeftOut, "setting "+name)
			continue
		}
		e.Settings[name] = settings[name]
	}
	for _, name := range slices.Sorted(maps.Keys(s.Users)) {
		e.SecretsLeftOut = append(e.SecretsLeftOut, "user "+name)
	}
	for _, id := range slices.Sorted(maps.Keys(s.Nodes)) {
		n := s.Nodes[id]
		e.Nodes = append(e.Nodes, exportNode{ID: id, Addr: n.Addr, PeerAddr: n.PeerAddr, HTTPAddr: n.HTTPAddr,
			Zone: n.Zone, Site: n.Site, Version: n.Version, Voter: n.Voter})
	}
	return e
}

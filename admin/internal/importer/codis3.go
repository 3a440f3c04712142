package importer

import (
	"fmt"
	"strings"

	"codis/admin/internal/operation"
	"codis/admin/textfile"
	"codis/raftstore/topology"
)

// codis3 is the relevant part of `codis-admin --config-dump` and /api/topom/model.
type codis3 struct {
	Slots []struct {
		ID     int `json:"id"`
		Group  int `json:"group_id"`
		Action struct {
			State string `json:"state"`
		} `json:"action"`
	} `json:"slots"`
	Groups  []codis3Group `json:"group"`
	Proxies []struct {
		Addr    string `json:"proxy_addr"`
		Product string `json:"product_name"`
	} `json:"proxy"`
}

type codis3Group struct {
	ID int `json:"id"`
	// Servers lists the master first.
	Servers []struct {
		Addr string `json:"server"`
		Zone string `json:"datacenter"`
		// Reads is set if the proxies route reads to this server.
		Reads bool `json:"replica_group"`
	} `json:"servers"`
	Promoting struct {
		State string `json:"state"`
	} `json:"promoting"`
}

// readCodis3 converts a Codis 3 configuration and notes what it drops. The slot hash is the same.
func readCodis3(text []byte) (Import, error) {
	var config codis3
	if err := textfile.UnmarshalJSON(text, &config); err != nil {
		return Import{}, operation.BadArg("invalid Codis 3 configuration: %v", err)
	}
	r := Import{Export: Export{Format: ExportFormat, Settings: map[string]string{}}, fromCodis3: true}
	if err := r.codis3Groups(config.Groups); err != nil {
		return Import{}, err
	}
	for _, s := range config.Slots {
		if s.Action.State != "" {
			return Import{}, operation.BadArg("slot %d is being migrated; dump the configuration again when that has finished", s.ID)
		}
		if s.Group == 0 {
			continue
		}
		if last := len(r.Slots) - 1; last >= 0 && r.Slots[last].Group == s.Group && r.Slots[last].End+1 == s.ID {
			r.Slots[last].End++
			continue
		}
		r.Slots = append(r.Slots, topology.SlotRange{Start: s.ID, End: s.ID, Group: s.Group})
	}
	for i, p := range config.Proxies {
		if i == 0 && p.Product != "" {
			r.notef("not imported: the product name %s, which this cluster does not use", operation.Quote(p.Product))
		}
		r.notef("not imported: the proxy %s; point its clients at any node of this cluster", p.Addr)
	}
	r.notef("not in the file: proxy.toml settings such as timeouts (backend_recv_timeout 30s becomes backend-timeout 5s); see codis docs codis3")
	return r, nil
}

func (r *Import) codis3Groups(groups []codis3Group) error {
	var reads, primary, empty []string // IDs of groups with replica reads, without replica reads, and without servers
	for _, g := range groups {
		if g.Promoting.State != "" {
			return operation.BadArg("group %d has a promotion in progress; dump the configuration again when that has finished", g.ID)
		}
		if len(g.Servers) == 0 {
			empty = append(empty, fmt.Sprint(g.ID))
			continue
		}
		group, replicas := exportGroup{ID: g.ID, Master: g.Servers[0].Addr}, 0
		for i, s := range g.Servers {
			group.Servers = append(group.Servers, exportServer{Addr: s.Addr, Zone: s.Zone})
			if i > 0 && s.Reads {
				replicas++
			}
		}
		if replicas > 0 {
			reads = append(reads, fmt.Sprint(g.ID))
		} else if len(g.Servers) > 1 {
			primary = append(primary, fmt.Sprint(g.ID))
		}
		r.Groups = append(r.Groups, group)
	}
	if empty != nil {
		r.notef("not imported: groups without servers: %s", strings.Join(empty, ", "))
	}
	switch {
	case reads != nil && primary != nil:
		r.notef("not imported: replica reads (replica_group) for groups %s only; CODIS.CONFIG SET read-from nearest enables them for all groups", strings.Join(reads, ", "))
	case reads != nil:
		r.Settings["read-from"] = "nearest"
		r.notef("replica reads (replica_group) stay enabled: setting read-from nearest")
	}
	return nil
}

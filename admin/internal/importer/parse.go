package importer

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"

	"codis/admin/internal/operation"
	"codis/admin/textfile"
	"codis/raftstore/topology"
)

// Parse reads an export or a Codis 3 dump.
func Parse(data []byte) (Import, error) {
	decoded, err := textfile.Decode(data)
	if err != nil {
		return Import{}, operation.BadArg("cannot parse the input: %v", err)
	}
	text := []byte(decoded)
	var head struct {
		Format *int            `json:"codis_export"`
		Group  json.RawMessage `json:"group"`
	}
	if err := json.Unmarshal(text, &head); err != nil {
		return Import{}, operation.BadArg("the input is not JSON: %v", textfile.Locate(decoded, err))
	}
	switch {
	case head.Format == nil && head.Group != nil:
		return readCodis3(text)
	case head.Format == nil:
		return Import{}, operation.BadArg("the input is neither CODIS.EXPORT output nor a Codis 3 configuration (codis-admin --config-dump)")
	case *head.Format != ExportFormat:
		return Import{}, operation.BadArg("the input has format %d, but this version supports format %d", *head.Format, ExportFormat)
	}
	var r Import
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields() // a misspelt field must not be ignored silently
	if err := d.Decode(&r.Export); err != nil {
		return Import{}, operation.BadArg("cannot parse the input: %v", textfile.Locate(decoded, err))
	}
	return r, nil
}

// Validate rejects input that no cluster could import.
func (r Import) Validate() error {
	groups, servers := map[int]bool{}, map[string]int{}
	for _, g := range r.Groups {
		if groups[g.ID] {
			return operation.BadArg("group %d is listed twice", g.ID)
		}
		groups[g.ID] = true
		for _, server := range g.Servers {
			if other, taken := servers[server.Addr]; taken {
				return operation.BadArg("server %s is listed twice, in groups %d and %d", server.Addr, other, g.ID)
			}
			if err := topology.CheckAddr(server.Addr); err != nil {
				return operation.BadArg("group %d: %v", g.ID, err)
			}
			servers[server.Addr] = g.ID
		}
		if servers[g.Master] != g.ID || g.Master == "" {
			return operation.BadArg("group %d: master %s is not among its servers", g.ID, operation.Quote(g.Master))
		}
	}
	var taken [topology.SlotCount]bool
	for _, s := range r.Slots {
		if s.Start < 0 || s.End >= topology.SlotCount || s.Start > s.End {
			return operation.BadArg("slots %d-%d: the valid range is 0 to %d", s.Start, s.End, topology.SlotCount-1)
		}
		if !groups[s.Group] {
			return operation.BadArg("slots %d-%d are assigned to group %d, which is not listed", s.Start, s.End, s.Group)
		}
		for slot := s.Start; slot <= s.End; slot++ {
			if taken[slot] {
				return operation.BadArg("slot %d is listed twice", slot)
			}
			taken[slot] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Settings)) {
		if err := topology.CheckSetting(name, r.Settings[name]); err != nil {
			return err
		}
	}
	for _, rule := range r.Rules {
		if rule.Partial() || len(rule.Replaces) > 0 {
			return operation.BadArg("co-location rule %s was being added or deleted during the export; export again when its job has finished", rule.Name)
		}
	}
	return topology.CheckRules(r.Rules)
}

// auth returns the group-specific credentials, or nil.
func (g exportGroup) auth() *topology.Credentials {
	if g.User == "" && g.Password == "" {
		return nil
	}
	return &topology.Credentials{User: g.User, Password: g.Password}
}

// Site returns the site of the group's master, or "".
func (g exportGroup) Site() string { return g.server(g.Master).Site }

// server returns the group's server with an address, or the zero value.
func (g exportGroup) server(addr string) exportServer {
	at := slices.IndexFunc(g.Servers, func(s exportServer) bool { return s.Addr == addr })
	if at < 0 {
		return exportServer{}
	}
	return g.Servers[at]
}

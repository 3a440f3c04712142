package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const (
	// MaxGroupID is the highest group ID, as in Codis.
	MaxGroupID = 9999
	// MaxServers is the maximum number of servers in a group.
	MaxServers = 64
)

// GroupAdd creates a group. The first server is the master.
type GroupAdd struct {
	ID      int          `json:"id"`
	Servers []Server     `json:"servers"`
	Auth    *Credentials `json:"auth,omitempty"`
}

func (b GroupAdd) typeName() string { return "group-add" }

func (b GroupAdd) since() Format {
	newest := oldestFormat
	for _, server := range b.Servers {
		newest = max(newest, server.since())
	}
	return newest
}

func (b GroupAdd) describe(*State) string {
	addrs := make([]string, len(b.Servers))
	for i, server := range b.Servers {
		addrs[i] = server.Addr
	}
	return fmt.Sprintf("group %d added: %s", b.ID, strings.Join(addrs, " "))
}

func (b GroupAdd) apply(s *State, _ Command, index uint64) *Error {
	if b.ID < 1 || b.ID > MaxGroupID {
		return refuse(CodeBadArg, "group ID %d must be between 1 and %d", b.ID, MaxGroupID)
	}
	if _, ok := s.Groups[b.ID]; ok {
		return refuse(CodeExists, "group %d already exists", b.ID).hint("add a server to it with CODIS.GROUP ATTACH %d addr", b.ID)
	}
	if len(b.Servers) == 0 {
		return refuse(CodeBadArg, "group %d needs a master", b.ID)
	}
	if err := checkCredentials(b.Auth); err != nil {
		return err
	}
	// Add the group before attaching its servers, so that a duplicate address is detected.
	s.Groups[b.ID] = Group{ID: b.ID, Master: b.Servers[0].Addr, Auth: b.Auth, Created: s.identityEpoch(index)}
	for _, server := range b.Servers {
		if err := (ServerAttach{Group: b.ID, Server: server}).apply(s, Command{}, index); err != nil {
			return err
		}
	}
	return nil
}

// GroupDel removes a group that owns no slots. It does not modify the servers.
type GroupDel struct {
	ID int `json:"id"`
}

func (b GroupDel) typeName() string { return "group-del" }

func (b GroupDel) describe(*State) string { return fmt.Sprintf("group %d deleted", b.ID) }

func (b GroupDel) apply(s *State, c Command, _ uint64) *Error {
	group, err := s.group(b.ID, c)
	if err != nil {
		return err
	}
	if err := group.checkNotPromoting(); err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		if j := s.Jobs[id]; !j.State.Finished() && j.involves(b.ID) {
			return refuse(CodeBusy, "group %d is in use by job %d", b.ID, id).hint("wait for the job to finish (see CODIS.JOB %d), or run CODIS.JOB %d CANCEL", id, id)
		}
	}
	if owned := s.slotsOf(b.ID); owned > 0 {
		return refuse(CodeBusy, "group %d has %d slots", b.ID, owned).
			hint("migrate them to the other groups with CODIS.REBALANCE WEIGHT %d 0, or by range with CODIS.MIGRATE start end gid", b.ID)
	}
	delete(s.Groups, b.ID)
	return nil
}

// GroupAuth sets the credentials for a group's servers. A nil Auth reverts to the cluster's settings.
type GroupAuth struct {
	Group int          `json:"group"`
	Auth  *Credentials `json:"auth,omitempty"`
}

func (b GroupAuth) typeName() string { return "group-auth" }

func (b GroupAuth) describe(*State) string {
	switch {
	case b.Auth == nil:
		return fmt.Sprintf("group %d: credentials taken from the settings", b.Group)
	case b.Auth.User == "":
		return fmt.Sprintf("group %d: password set", b.Group)
	}
	return fmt.Sprintf("group %d: user %s and password set", b.Group, b.Auth.User)
}

func (b GroupAuth) apply(s *State, c Command, index uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	if err := checkCredentials(b.Auth); err != nil {
		return err
	}
	group.Auth, group.Epoch = b.Auth, index
	s.Groups[group.ID] = group
	return nil
}

// ServerAttach adds a replica to a group.
type ServerAttach struct {
	Group  int    `json:"group"`
	Server Server `json:"server"`
}

func (b ServerAttach) typeName() string { return "server-attach" }

func (b ServerAttach) since() Format { return b.Server.since() }

func (b ServerAttach) describe(*State) string {
	return fmt.Sprintf("group %d: server %s attached", b.Group, b.Server.Addr)
}

func (b ServerAttach) apply(s *State, c Command, index uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	if err := b.Server.check(); err != nil {
		return err
	}
	if owner, _, ok := s.FindServer(b.Server.Addr); ok {
		return refuse(CodeExists, "server %s is already in group %d", b.Server.Addr, owner)
	}
	if len(group.Servers) >= MaxServers {
		return refuse(CodeBusy, "group %d already has %d servers", group.ID, MaxServers)
	}
	group.Servers = append(slices.Clone(group.Servers), b.Server)
	group.Epoch = index
	s.Groups[group.ID] = group
	return nil
}

// ServerDetach removes a replica from its group. It does not modify the server.
type ServerDetach struct {
	Group int    `json:"group"`
	Addr  string `json:"addr"`
	// Force detaches the server even during a format 4 migration, which waits for all replicas and would never finish with a
	// permanently lost one.
	Force bool `json:"force,omitempty"`
}

func (b ServerDetach) typeName() string { return "server-detach" }

func (b ServerDetach) describe(*State) string {
	return fmt.Sprintf("group %d: server %s detached", b.Group, b.Addr)
}

func (b ServerDetach) apply(s *State, c Command, index uint64) *Error {
	group, at, err := s.server(b.Group, b.Addr, c)
	if err != nil {
		return err
	}
	if group.Promotion != nil && (group.Promotion.From == b.Addr || group.Promotion.To == b.Addr) {
		return group.checkNotPromoting()
	}
	if group.Master == b.Addr {
		return refuse(CodeBusy, "server %s is the master of group %d", b.Addr, group.ID).
			hint("promote another server with CODIS.GROUP PROMOTE %d addr, or delete a group without slots with CODIS.GROUP DEL %d", group.ID, group.ID)
	}
	// Before format 5, a migration needed every replica to be in sync.
	if job, moving := s.activeJob(group.ID); moving && !b.Force && s.Format < 5 {
		return refuse(CodeBusy, "job %d is migrating slots of group %d", job, group.ID).
			hint("wait for the job to finish, or run CODIS.JOB %d CANCEL; if the server is permanently lost, run CODIS.GROUP DETACH %d %s FORCE", job, group.ID, b.Addr)
	}
	group.Servers = slices.Delete(slices.Clone(group.Servers), at, at+1)
	// A detached server is no longer probed, so its lost writes cannot be measured.
	if group.Forks = slices.DeleteFunc(slices.Clone(group.Forks), func(f Fork) bool { return f.Addr == b.Addr }); len(group.Forks) == 0 {
		group.Forks = nil
	}
	group.Epoch = index
	s.Groups[group.ID] = group
	return nil
}

// ServerUpdate records a server's observed version, run ID, replication ID and zone.
type ServerUpdate struct {
	Group  int    `json:"group"`
	Server Server `json:"server"`
}

func (b ServerUpdate) typeName() string { return kindServerUpdate }

func (b ServerUpdate) since() Format { return b.Server.since() }

func (b ServerUpdate) describe(*State) string {
	text := fmt.Sprintf("group %d: server %s is version %s, run %s", b.Group, b.Server.Addr, b.Server.Version, b.Server.RunID)
	if b.Server.Zone != "" {
		text += ", zone " + b.Server.Zone
	}
	if b.Server.Site != "" {
		text += ", site " + b.Server.Site
	}
	return text
}

func (b ServerUpdate) apply(s *State, c Command, index uint64) *Error {
	group, at, err := s.server(b.Group, b.Server.Addr, c)
	if err != nil {
		return err
	}
	if err := b.Server.check(); err != nil {
		return err
	}
	if b.Server.Site = cmp.Or(b.Server.Site, group.Servers[at].Site); b.Server.Site != group.Servers[at].Site && (b.Server.Addr == group.Master || group.Promotion != nil) {
		return refuse(CodeBusy, "server %s is the master of group %d, or a promotion is in progress", b.Server.Addr, group.ID).hint("only a replica can be assigned to another site")
	}
	if b.Server.Addr == group.Master && b.Server.ReplID != group.Servers[at].ReplID {
		group.Origin = nil // Origin is obsolete once the replication ID changes
	}
	group.Servers = slices.Clone(group.Servers)
	group.Servers[at] = b.Server
	group.Epoch = index
	s.Groups[group.ID] = group
	return nil
}

// FindServer returns the server at addr and the ID of its group.
func (s *State) FindServer(addr string) (group int, server Server, ok bool) {
	for id, g := range s.Groups {
		for _, candidate := range g.Servers {
			if candidate.Addr == addr {
				return id, candidate, true
			}
		}
	}
	return 0, Server{}, false
}

// group returns the group with the given ID. It fails if the group's epoch does not match c.ExpectGroupEpoch.
func (s *State) group(id int, c Command) (Group, *Error) {
	group, ok := s.Groups[id]
	if !ok {
		return Group{}, noGroup(id)
	}
	if c.ExpectGroupEpoch != 0 && c.ExpectGroupEpoch != group.Epoch {
		return Group{}, refuse(CodeStale, "group %d has changed: epoch %d, expected %d", id, group.Epoch, c.ExpectGroupEpoch).
			hint("check the current state and retry")
	}
	return group, nil
}

func (s *State) server(id int, addr string, c Command) (Group, int, *Error) {
	group, err := s.group(id, c)
	if err != nil {
		return Group{}, 0, err
	}
	at := group.serverAt(addr)
	if at < 0 {
		return Group{}, 0, refuse(CodeNoServer, "group %d has no server %s", id, clip(addr)).hint("see CODIS.GROUPS")
	}
	return group, at, nil
}

func (s *State) slotsOf(group int) int {
	count := 0
	for _, slot := range s.Slots {
		if slot.Group == group || slot.Target == group {
			count++
		}
	}
	return count
}

func noGroup(id int) *Error {
	return refuse(CodeNoGroup, "there is no group %d", id).hint("see CODIS.GROUPS")
}

func (v Server) check() *Error {
	if err := checkLabel(v.Site); err != nil {
		return err
	}
	if err := CheckAddr(v.Addr); err != nil {
		return asRefusal(err)
	}
	return checkFields(field{"zone", v.Zone}, field{"version", v.Version}, field{"run ID", v.RunID}, field{"replication ID", v.ReplID})
}

func checkCredentials(auth *Credentials) *Error {
	switch {
	case auth == nil:
		return nil
	case auth.Password == "":
		return refuse(CodeBadArg, "the password is empty")
	case len(auth.Password) > maxSecretLength:
		return refuse(CodeBadArg, "the password has more than %d bytes", maxSecretLength)
	}
	return checkFields(field{"user", auth.User})
}

// GroupNote adds an entry about a group to the history.
type GroupNote struct {
	Group int    `json:"group"`
	Text  string `json:"text"`
	// Conflicts, if not nil, replaces Group.Conflicts.
	Conflicts *bool `json:"conflicts,omitempty"`
}

func (b GroupNote) typeName() string { return "group-note" }

func (b GroupNote) since() Format {
	if b.Conflicts != nil {
		return AutoRulesFormat
	}
	return oldestFormat
}

func (b GroupNote) describe(*State) string { return fmt.Sprintf("group %d: %s", b.Group, b.Text) }

func (b GroupNote) apply(s *State, c Command, _ uint64) *Error {
	g, err := s.group(b.Group, c)
	if err == nil && b.Conflicts != nil {
		g.Conflicts = *b.Conflicts
		s.Groups[g.ID] = g
	}
	return err
}

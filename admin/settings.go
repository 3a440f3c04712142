package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"codis/admin/internal/backend"
	"codis/admin/internal/operation"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

func settingOperations() []Operation {
	return []Operation{{
		Name: "CODIS.CONFIG", Sub: "GET", HTTP: "settings GET /settings?pattern=*", Do: operation.Read((*Ops).configGet),
		Help:     "Show cluster settings",
		About:    "The pattern is a glob. Secrets are never shown.",
		Examples: []string{"codis config get", "codis config get 'client-*'"},
	}, {
		Name: "CODIS.CONFIG", Sub: "SET", HTTP: "setSettings PATCH /settings", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).configSet),
		Help:     "Change one or more cluster settings atomically",
		Examples: []string{"codis config set read-from nearest", "codis config set lease 10s lease-renew 2s", "codis config set backend-password - < password.txt"},
	}, {
		Name: "CODIS.CONFIG", Sub: "RESET", HTTP: "resetSettings POST /settings/reset", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).configReset),
		Help:     "Reset one or more settings to their defaults atomically",
		Examples: []string{"codis config reset timeout maxclients"},
	}}
}

type configGet struct {
	Pattern string `syntax:"pattern" json:"pattern" doc:"A glob, such as client-*"`
}

// Setting is a setting's definition and current value. The value of a secret is omitted.
type Setting struct {
	Name    string       `json:"name"`
	Value   *string      `json:"value" doc:"Null for a secret"`
	Set     bool         `json:"set" doc:"Whether it differs from the default"`
	Default string       `json:"default"`
	Kind    string       `json:"kind" enum:"text,choice,yes/no,number,size,duration"`
	Choices List[string] `json:"choices"`
	Min     Text         `json:"min"`
	Max     Text         `json:"max"`
	Help    string       `json:"help"`
	Secret  bool         `json:"secret"`
}

// String returns the value for display, masking secrets.
func (s Setting) String() string {
	switch {
	case s.Value != nil:
		return *s.Value
	case s.Set:
		return "(hidden)"
	}
	return ""
}

// Settings is a list of settings, sorted by name.
type Settings []Setting

// Reply returns alternating names and values, like CONFIG GET.
func (s Settings) Reply() any {
	pairs := []string{}
	for _, one := range s {
		pairs = append(pairs, one.Name, one.String())
	}
	return pairs
}

// configGet lists the settings whose names match a glob pattern.
func (o *Ops) configGet(_ context.Context, _ Caller, r configGet) (Settings, error) {
	s, definitions := o.cfg.Store.State(), slices.Clone(topology.Definitions())
	for i, d := range definitions {
		definitions[i].Default = d.DefaultIn(s.Format)
	}
	return matchSettings(r.Pattern, definitions, func(d topology.Setting) string { return s.Setting(d.Name) })
}

func matchSettings(pattern string, definitions []topology.Setting, valueOf func(topology.Setting) string) (Settings, error) {
	pattern, list := strings.ToLower(pattern), Settings{}
	for _, d := range definitions {
		match, err := path.Match(pattern, d.Name)
		if err != nil {
			return nil, operation.BadArg("invalid glob pattern %s", operation.Quote(pattern))
		}
		if !match {
			continue
		}
		value := valueOf(d)
		row := Setting{Name: d.Name, Value: &value, Set: value != d.Default, Default: d.Default, Kind: string(d.Kind), Choices: d.Choices, Help: d.Help, Secret: d.Secret}
		if d.Secret {
			row.Value = nil
		}
		low, high := d.Bounds()
		row.Min, row.Max = Text(low), Text(high)
		list = append(list, row)
	}
	return list, nil
}

type configSet struct {
	Settings Assignments `syntax:"name value [name value ...]" json:"-" doc:"Values by name"`
}

// Assignments is a list of settings and their new values.
type Assignments []topology.SettingSet

func (a *Assignments) ParseArgs(args []string) (int, error) {
	if len(args)%2 != 0 {
		return 0, operation.BadArg("expected name-value pairs, but the last name has no value")
	}
	for i := 0; i < len(args); i += 2 {
		*a = append(*a, topology.SettingSet{Name: strings.ToLower(args[i]), Value: args[i+1]})
	}
	return len(args), nil
}

func (a *Assignments) FormatArgs() (args []string) {
	for _, s := range *a {
		args = append(args, s.Name, s.Value)
	}
	return args
}

// UnmarshalJSON decodes an object that maps setting names to values.
func (a *Assignments) UnmarshalJSON(text []byte) error {
	var values map[string]string
	if err := json.Unmarshal(text, &values); err != nil {
		return err
	}
	if len(values) == 0 {
		return operation.BadArg("expected at least one setting")
	}
	for _, name := range sortedKeys(values) {
		*a = append(*a, topology.SettingSet{Name: name, Value: values[name]})
	}
	return nil
}

// configSet changes cluster settings atomically. It rejects a change that would lock the nodes out of servers that they can
// currently use.
// Configured is the result of a change of settings. Its RESP reply has no notes.
type Configured struct{ Notes }

// Reply returns OK.
func (Configured) Reply() any { return Notes{}.Reply() }

func (o *Ops) configSet(ctx context.Context, who Caller, r configSet) (done Configured, _ error) {
	for i, one := range r.Settings {
		d, _ := topology.FindSetting(one.Name)
		r.Settings[i].Value = d.Normal(one.Value)
		if d.Name == "" && slices.ContainsFunc(topology.ServerSettings(), func(d topology.Setting) bool { return d.Name == one.Name }) {
			hint := "run CONFIG SET on each server"
			if s := o.cfg.Store.State(); len(s.Fleet.Servers) > 0 || len(s.Groups) == 0 {
				hint = fmt.Sprintf("run CODIS.SERVER.CONFIG SET %s value", one.Name)
			}
			return done, operation.Refuse(topology.CodeBadArg, hint, "%s is a setting of the Redis servers, not of the cluster", one.Name)
		}
	}
	if err := topology.CheckSettings(r.Settings); err != nil {
		return done, err
	}
	if err := o.checkBackend(ctx, r.Settings); err != nil {
		return done, err
	}
	if i := slices.IndexFunc(r.Settings, topology.SettingSet.HasNewEvents); i >= 0 {
		if err := o.checkEvents(ctx, r.Settings[i]); err != nil {
			return done, err
		}
	}
	unable, err := o.cfg.Safety.checkDestination(ctx, o.cfg.Store.State(), r.Settings)
	if err != nil {
		return done, err
	}
	done.Notes.Notes = append(unable, o.retentionLoss(ctx, who, r.Settings)...)
	for _, one := range r.Settings {
		if d, _ := topology.FindSetting(one.Name); d.PerUser {
			for _, name := range sortedKeys(topology.Settings{one.Name: one.Value}.PerUser(one.Name)) {
				if name != "default" && name != "admin" && o.User(name) == nil {
					done.Addf("user %s does not exist; %s applies once it is created", name, one.Name)
				}
			}
		}
	}
	return done, o.propose(ctx, who, topology.SetAll(r.Settings))
}

// checkEvents returns an error if any master rejects the given keyspace event classes.
func (o *Ops) checkEvents(ctx context.Context, events topology.SettingSet) error {
	s := o.cfg.Store.State()
	for _, id := range sortedKeys(s.Groups) {
		if err := backend.TrySetting(ctx, masterOf(s, id), events.Name, events.Value); err != nil {
			return operation.BadArg("%s: the master of group %d does not accept %s: %v", events.Name, id, operation.Quote(events.Value), err)
		}
	}
	return nil
}

type configReset struct {
	Names []string `syntax:"name [name ...]" json:"names" doc:"Settings"`
}

func (o *Ops) configReset(ctx context.Context, who Caller, r configReset) (Configured, error) {
	var defaults Assignments
	for _, name := range r.Names {
		d, _ := topology.FindSetting(strings.ToLower(name)) // configSet rejects unknown names
		defaults = append(defaults, topology.SettingSet{Name: strings.ToLower(name), Value: d.DefaultIn(o.cfg.Store.State().Format)})
	}
	return o.configSet(ctx, who, configSet{Settings: defaults})
}

// checkBackend rejects a change to the backend credentials or TLS settings that would make a group unreachable.
func (o *Ops) checkBackend(ctx context.Context, settings []topology.SettingSet) error {
	now := o.cfg.Store.State()
	next := *now
	next.Settings = topology.Settings{}
	maps.Copy(next.Settings, now.Settings)
	for _, s := range settings {
		next.Settings[s.Name] = s.Value
	}
	ids := sortedKeys(now.Groups)
	refused := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() { refused[i] = accessChange{o.cfg.Redis, now, &next}.check(ctx, now.Groups[id]) })
	}
	wg.Wait()
	return cmp.Or(refused...)
}

// accessChange holds the states before and after a change to the backend connection settings.
type accessChange struct {
	redis     Redis
	now, next *topology.State
}

// check fails if a group has a usable server now but would have none after the change. A group that is already unusable does not
// block the change.
func (r accessChange) check(ctx context.Context, g topology.Group) error {
	try := func(s *topology.State) (err error) {
		for _, srv := range g.Servers {
			if _, err = r.redis.Inspect(ctx, redis.TargetFor(s, g.ID, srv.Addr)); err == nil {
				return nil
			}
		}
		return err
	}
	now, next := redis.TargetFor(r.now, g.ID, ""), redis.TargetFor(r.next, g.ID, "")
	if now.Auth.Password == "" && next.Auth.Password == "" { // without a password, the user name is not used
		now.Auth = next.Auth
	}
	if now == next {
		return nil
	}
	err := try(r.next)
	if err == nil || try(r.now) != nil {
		return nil
	}
	if now.TLS != next.TLS && r.now.Fleet.Manages(g.ID) && r.now.Settings.Text("backend-tls") == "optional" {
		return operation.Refuse(CodeServer, "give each node --tls-cert-file and --tls-key-file, set backend-tls-ca-cert-file (or give each node --tls-ca-cert-file), and run CODIS.SERVER RESTART",
			"group %d would become unreachable: %v", g.ID, err)
	}
	if now.TLS != next.TLS {
		return operation.Refuse(CodeServer, "set backend-tls optional to convert the servers one at a time", "group %d would become unreachable: %v", g.ID, err)
	}
	return operation.Refuse(CodeServer, "change it on the servers first; to change both user and password, set them in one command",
		"group %d would become unreachable because it accepts only the current credentials", g.ID)
}

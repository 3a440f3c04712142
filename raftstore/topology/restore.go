package topology

import (
	"fmt"
	"maps"
	"slices"
)

// RestoreFormat is the format that introduced TaskRestore.
const RestoreFormat Format = 7

// Place is the node of a server that a restore needs.
type Place struct {
	Group int    `json:"group"`
	Node  string `json:"node"`
}

// Restoring reports whether the task is a restore in progress.
func (t Task) Restoring() bool { return t.Running() && t.Kind == TaskRestore }

// discardRestore retires the servers of an unfinished restore. It runs in the entry that ends the restore, because a later task
// would take these servers for empty ones.
func (f *Fleet) discardRestore() {
	for _, m := range f.Servers {
		if m.Phase == ServerNew {
			m.Phase = ServerRetired
			f.put(m)
		}
	}
}

// RestoreDone completes a restore whose servers are loaded. It is a single entry, so that clients see all of the backup or nothing.
type RestoreDone struct {
	Task     uint64       `json:"task"`
	Settings []SettingSet `json:"settings,omitempty"`
	Users    []UserSet    `json:"users,omitempty"`
	Groups   []GroupAdd   `json:"groups"`
	Rules    []Rule       `json:"rules,omitempty"`
	Slots    []SlotRange  `json:"slots,omitempty"`
}

func (RestoreDone) typeName() string { return "restore-done" }
func (b RestoreDone) since() Format {
	return max(RestoreFormat, bulkFormat(b), RulesImport{b.Rules}.since(), SettingsSet{b.Settings}.since())
}

func (b RestoreDone) describe(*State) string {
	return fmt.Sprintf("restore done: groups %d, settings %d, users %d, co-location rules %d", len(b.Groups), len(b.Settings), len(b.Users), len(b.Rules))
}

func (b RestoreDone) apply(s *State, _ Command, index uint64) *Error {
	f := &s.Fleet
	if !f.Task.Restoring() || f.Task.ID != b.Task {
		return refuse(CodeStale, "restore %d is not in progress", b.Task)
	}
	if len(s.Groups) > 0 {
		return refuse(CodeBusy, "a group was added during the restore")
	}
	for _, m := range f.Servers {
		if m.Phase != ServerNew && slices.ContainsFunc(b.Groups, func(g GroupAdd) bool { return Group{Servers: g.Servers}.serverAt(m.Addr) >= 0 }) {
			return refuse(CodeStale, "server %s is being removed", m.Addr)
		}
	}
	steps := []Body{SettingsSet{Settings: b.Settings}, RulesImport{Rules: b.Rules}}
	for _, user := range b.Users {
		steps = append(steps, user)
	}
	for _, g := range b.Groups {
		steps = append(steps, g)
	}
	if len(b.Slots) > 0 {
		steps = append(steps, SlotsAssign{Ranges: b.Slots})
	}
	for _, step := range steps {
		if err := step.apply(s, Command{}, index); err != nil {
			return err
		}
	}
	config := map[string]string{}
	maps.Copy(config, f.Task.Config)
	maps.Copy(config, f.Config)
	f.Config, f.Task, f.Revision = config, f.Task.Ended(JobDone, ""), index
	return nil
}

package topology

import (
	"fmt"
	"strings"
)

// SettingSet sets a setting for the whole cluster. The default value removes the
// setting from the state.
type SettingSet struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// SettingsSet changes several settings atomically.
type SettingsSet struct {
	Settings []SettingSet `json:"settings"`
}

// SetAll returns a command that changes all listed settings. For a single setting it uses SettingSet, which every version supports.
func SetAll(list []SettingSet) Body {
	if len(list) == 1 {
		return list[0]
	}
	return SettingsSet{Settings: list}
}

func (b SettingSet) typeName() string  { return "setting-set" }
func (b SettingsSet) typeName() string { return "settings-set" }

// since returns the format that introduced the setting or value. Unknown settings need no format, because every version refuses
// them.
func (b SettingSet) since() Format {
	if b.HasNewEvents() {
		return 7
	}
	d, _ := FindSetting(b.Name)
	if d.FormerDefault != "" && b.Value == d.Default {
		return RuleKindsFormat
	}
	return d.Since
}

// HasNewEvents reports whether b sets notify-keyspace-events to an event class newer than Redis 7.0, which older state formats do
// not accept.
func (b SettingSet) HasNewEvents() bool {
	return b.Name == "notify-keyspace-events" && strings.Trim(b.Value, "KEg$lshzxetdmnA") != ""
}

func (b SettingsSet) since() Format {
	newest := oldestFormat
	for _, one := range b.Settings {
		newest = max(newest, one.since())
	}
	return newest
}

func (b SettingSet) describe(*State) string {
	if d, _ := FindSetting(b.Name); d.Secret {
		if b.Value == "" {
			return "setting " + b.Name + " cleared"
		}
		return "setting " + b.Name + " changed"
	}
	return fmt.Sprintf("setting %s is %q", b.Name, b.Value)
}

func (b SettingsSet) describe(s *State) string {
	texts := make([]string, len(b.Settings))
	for i, one := range b.Settings {
		texts[i] = one.describe(s)
	}
	return strings.Join(texts, ", ")
}

func (b SettingSet) apply(s *State, _ Command, _ uint64) *Error {
	return s.Settings.set([]SettingSet{b}, s.Format)
}

func (b SettingsSet) apply(s *State, _ Command, _ uint64) *Error {
	return s.Settings.set(b.Settings, s.Format)
}

// set applies all changes before checking the settings for mutual consistency.
func (s Settings) set(list []SettingSet, f Format) *Error {
	if err := CheckSettings(list); err != nil {
		return asRefusal(err)
	}
	for _, one := range list {
		if d, _ := FindSetting(one.Name); d.DefaultIn(f) == one.Value {
			delete(s, one.Name)
		} else {
			s[one.Name] = one.Value
		}
	}
	return s.checkTogether()
}

// CheckSettings returns an error if list has an invalid value or a duplicate name.
func CheckSettings(list []SettingSet) error {
	named := make(map[string]bool, len(list))
	for _, one := range list {
		if err := CheckSetting(one.Name, one.Value); err != nil {
			return err
		}
		if named[one.Name] {
			return refuse(CodeBadArg, "setting %s is specified twice", one.Name)
		}
		named[one.Name] = true
	}
	return nil
}

// checkTogether rejects inconsistent settings. A lease must span at least two renewal intervals, or a single late reply would let
// it expire.
func (s Settings) checkTogether() *Error {
	if lease, renew := s.Duration("lease"), s.Duration("lease-renew"); renew > lease/2 {
		return refuse(CodeBadArg, "lease-renew %s must be at most half of lease %s", renew, lease).
			hint("set both with one command: CODIS.CONFIG SET lease value lease-renew value")
	}
	return nil
}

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

// SettingsSet sets several settings, either all of them or none.
type SettingsSet struct {
	Settings []SettingSet `json:"settings"`
}

// SetAll returns the body that sets all settings of a list. A single one gets a
// SettingSet, which every version knows.
func SetAll(list []SettingSet) Body {
	if len(list) == 1 {
		return list[0]
	}
	return SettingsSet{Settings: list}
}

func (b SettingSet) word() string  { return "setting-set" }
func (b SettingsSet) word() string { return "settings-set" }

// since is the format of the setting. All versions refuse a setting that does not
// exist.
func (b SettingSet) since() Format {
	if b.HasNewEvents() {
		return 7
	}
	d, _ := FindSetting(b.Name)
	return d.Since
}

// HasNewEvents reports whether b sets notify-keyspace-events to classes that Redis 7.0 and older formats lack.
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
	return s.Settings.set([]SettingSet{b})
}

func (b SettingsSet) apply(s *State, _ Command, _ uint64) *Error {
	return s.Settings.set(b.Settings)
}

// set changes all settings of a list, and only then checks whether they fit
// together.
func (s Settings) set(list []SettingSet) *Error {
	if err := CheckSettings(list); err != nil {
		return asRefusal(err)
	}
	for _, one := range list {
		if d, _ := FindSetting(one.Name); d.Default == one.Value {
			delete(s, one.Name)
		} else {
			s[one.Name] = one.Value
		}
	}
	return s.checkTogether()
}

// CheckSettings says why a list can't be set: a value is invalid, or a name is in
// the list twice.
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

// checkTogether refuses settings that contradict each other. A lease has to be
// renewed at least twice while it lasts: otherwise the first late answer would end
// it.
func (s Settings) checkTogether() *Error {
	if lease, renew := s.Duration("lease"), s.Duration("lease-renew"); renew > lease/2 {
		return refuse(CodeBadArg, "lease-renew %s must be at most half of lease %s", renew, lease).
			hint("set both with one command: CODIS.CONFIG SET lease value lease-renew value")
	}
	return nil
}

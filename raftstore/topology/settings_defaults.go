package topology

import "maps"

// The state omits settings that have their default value. A default can therefore change only with the format: until then the
// former one applies, and FormatRaise writes it into the state.

// DefaultIn returns the setting's default in a cluster of the given format.
func (d Setting) DefaultIn(f Format) string {
	if d.FormerDefault != "" && f < RuleKindsFormat {
		return d.FormerDefault
	}
	return d.Default
}

// Setting returns the value of a setting. Unlike Settings.Text, it is also correct for a setting with a FormerDefault.
func (s *State) Setting(name string) string {
	if value, ok := s.Settings[name]; ok {
		return value
	}
	d, _ := FindSetting(name)
	return d.DefaultIn(s.Format)
}

// WithFormerDefaults returns a copy of settings from before RuleKindsFormat that has the same meaning afterwards.
func (s Settings) WithFormerDefaults() Settings {
	all := Settings{}
	for _, d := range definitions {
		if d.FormerDefault != "" {
			all[d.Name] = d.FormerDefault
		}
	}
	maps.Copy(all, s)
	return all
}

// PortableSettings returns the settings for an export or a backup. They include the new defaults, because an import applies
// WithFormerDefaults.
func (s *State) PortableSettings() Settings {
	all := Settings{}
	for _, d := range definitions {
		if d.FormerDefault != "" && s.Format >= RuleKindsFormat {
			all[d.Name] = d.Default
		}
	}
	maps.Copy(all, s.Settings)
	return all
}

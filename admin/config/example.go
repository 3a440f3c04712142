package config

import "strings"

// Example returns a config file that lists every option, commented out.
func Example() string {
	var text strings.Builder
	text.WriteString("# Codis node configuration: one \"name value\" per line, with the names from codis start --help.\n" +
		"# For cluster-wide settings, see codis config.\n")
	for _, f := range fields() {
		usage, _, _ := strings.Cut(f.usage, ". Flags appear in the process list") // drop the warning about the process list, which does not apply to a file
		text.WriteString("\n# " + usage + "\n# Default: " + f.fallback + "\n#" + f.name)
		if !strings.Contains(f.fallback, " ") && f.fallback != "none" && f.fallback != "generated" && !strings.HasPrefix(f.fallback, "--") {
			text.WriteString(" " + f.fallback)
		}
		text.WriteString("\n")
	}
	return text.String()
}

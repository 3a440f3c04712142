package config

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"codis/admin/textfile"
)

// Sources supplies configuration values. The precedence is flags, environment variables, config file, defaults.
type Sources struct {
	// Flag returns the value of a flag and whether it was given.
	Flag func(name string) (string, bool)
	// Getenv is os.LookupEnv.
	Getenv func(name string) (string, bool)
}

// FileFlag is the flag that names the config file.
const FileFlag = "config"

// Load reads all sources. The caller must then call Complete.
func Load(s Sources) (Config, error) {
	c := DefaultConfig()
	table := fields()
	path, given := s.Flag(FileFlag)
	if !given {
		path, _ = s.Getenv("CODIS_CONFIG")
	}
	if path != "" {
		if err := c.loadFile(path, table); err != nil {
			return Config{}, err
		}
	}
	for _, f := range table {
		source := "--" + f.name
		value, ok := s.Flag(f.name)
		if !ok {
			// An empty variable counts as unset, since shells and manifests often clear a variable
			// that way.
			source = f.env()
			value, _ = s.Getenv(source)
			ok = value != ""
		}
		if !ok {
			continue
		}
		if err := f.set(&c, value); err != nil {
			return Config{}, fmt.Errorf("%w: %s: %w", ErrInvalid, source, err)
		}
	}
	c.OTLP.Variables = c.OTLP.Endpoint == "" && otlpVariables(s.Getenv)
	return c, nil
}

func (c *Config) loadFile(path string, table []field) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("read the config file: %w", err)
	}
	text, err := textfile.Decode(data)
	if err != nil {
		return fmt.Errorf("%w: %s: %w", ErrInvalid, path, err)
	}
	c.file, c.generated = path, strings.HasPrefix(text, strings.TrimSpace(GeneratedHeader))
	lines, err := parseFile(text)
	if err != nil {
		return fmt.Errorf("%w: %s: %w", ErrInvalid, path, err)
	}
	for _, l := range lines {
		i := slices.IndexFunc(table, func(f field) bool { return f.name == l.name })
		if i < 0 {
			return fmt.Errorf("%w: %s: line %d: unknown setting %q; use the flag names of codis start without the leading dashes",
				ErrInvalid, path, l.number, l.name)
		}
		if err := table[i].set(c, l.value); err != nil {
			return fmt.Errorf("%w: %s: line %d: %s: %w", ErrInvalid, path, l.number, l.name, err)
		}
	}
	return nil
}

// unquote parses a value. It rejects syntax from other formats, such as single quotes or a trailing comment, which would otherwise
// become part of a password.
func unquote(value string) (string, error) {
	if quoted, is := strings.CutPrefix(value, `"`); is {
		inner, rest, closed := strings.Cut(quoted, `"`)
		if rest = strings.TrimSpace(rest); !closed || rest != "" && rest[0] != '#' {
			return "", errors.New(": unbalanced quotes")
		}
		return inner, nil
	}
	switch first, _ := utf8.DecodeRuneInString(value); {
	case value == "":
		return "", errors.New(" has no value")
	case strings.ContainsRune("'\u2018\u2019\u201c\u201d\u201e", first):
		return "", errors.New(`: use straight double quotes (")`)
	case first == '=':
		return "", errors.New(`: separate name and value with a space, not =; quote the value ("...") if it begins with =`)
	case strings.Contains(value, " #") || strings.Contains(value, "\t#"):
		return "", errors.New(`: a comment needs its own line; quote the value ("...") if it contains #`)
	}
	return value, nil
}

// nameOnly drops the value from a mistyped "name=value". It may be a password, and a failed reload shows its error to clients.
func nameOnly(name string) string {
	if i := strings.IndexAny(name, `=:"'`); i >= 0 {
		return name[:i]
	}
	return name
}

// line is one setting of a config file.
type line struct {
	number      int
	name, value string
}

// parseFile parses a subset of the redis.conf format, with one "name value" per line. Lines that start with # are comments. Double
// quotes preserve spaces and # in a value. Duplicate names are an error.
func parseFile(text string) ([]line, error) {
	var lines []line
	seen := map[string]int{}
	number := 0
	for raw := range strings.Lines(text) {
		number++
		raw = strings.TrimSpace(raw)
		if raw == "" || raw[0] == '#' {
			continue
		}
		name, value := raw, ""
		if i := strings.IndexFunc(raw, unicode.IsSpace); i > 0 {
			name, value = raw[:i], strings.TrimSpace(raw[i:])
		}
		value, err := unquote(value)
		if nameOnly(name) != name {
			err = errors.New(": separate name and value with only a space")
		}
		if err != nil {
			if name = nameOnly(name); !slices.ContainsFunc(fields(), func(f field) bool { return f.name == name }) {
				return nil, fmt.Errorf("line %d: expected a setting's name, a space and its value", number) // the line may be a stray password
			}
			return nil, fmt.Errorf("line %d: %s%w", number, name, err)
		}
		if first, ok := seen[name]; ok {
			return nil, fmt.Errorf("line %d: %s is already set on line %d", number, name, first)
		}
		seen[name] = number
		lines = append(lines, line{number: number, name: name, value: value})
	}
	return lines, nil
}

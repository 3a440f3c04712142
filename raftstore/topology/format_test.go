package topology

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

var updateFormat = flag.Bool("update-format", false, "write the vocabulary of the newest format to testdata")

// formatFile returns the path of the golden file that lists a format's commands, fields and settings. Run the tests with
// -update-format before a release to record the newest format.
func formatFile(f Format) string {
	return filepath.Join("testdata", "formats", fmt.Sprintf("%d.txt", f))
}

// vocabulary lists every command field, state field and setting that this version can read. Nested types are expanded to a fixed
// depth.
func vocabulary() []string {
	var lines []string
	var walk func(path string, t reflect.Type, depth int)
	walk = func(path string, t reflect.Type, depth int) {
		lines = append(lines, path)
		for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice || t.Kind() == reflect.Array || t.Kind() == reflect.Map {
			t = t.Elem()
		}
		if t.Kind() != reflect.Struct || depth == 0 {
			return
		}
		for _, f := range reflect.VisibleFields(t) {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); f.IsExported() && !f.Anonymous {
				walk(path+"."+name, f.Type, depth-1)
			}
		}
	}
	for _, body := range bodies() {
		walk("command "+body.typeName(), reflect.TypeOf(body), 4)
	}
	walk("state", reflect.TypeFor[State](), 4)
	for _, d := range Definitions() {
		choices := slices.Clone(d.Choices)
		if d.FormerDefault != "" { // the default is a later addition
			choices, lines = slices.DeleteFunc(choices, func(c string) bool { return c == d.Default }), append(lines, "value "+d.Name+" "+d.Default)
		}
		lines = append(lines, fmt.Sprintf("setting %s: %s %s %d %d", d.Name, d.Kind, strings.Join(choices, "|"), d.Min, d.Max))
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// TestFormatVocabulary checks that every command, field and setting missing from an older format requires a newer one. Otherwise
// older nodes in the cluster would stop at an entry that they cannot read.
func TestFormatVocabulary(t *testing.T) {
	if testing.Short() {
		t.Skip("a long test")
	}
	if *updateFormat {
		path := formatFile(StateFormat)
		if err := os.WriteFile(path, []byte(strings.Join(vocabulary(), "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for format := oldestFormat; format <= StateFormat; format++ {
		text, err := os.ReadFile(formatFile(format))
		if errors.Is(err, os.ErrNotExist) && format == StateFormat && format > oldestFormat {
			continue // not released yet
		}
		if err != nil {
			t.Fatal(err)
		}
		old := strings.Split(strings.TrimSpace(string(text)), "\n")
		for _, line := range vocabulary() {
			if slices.Contains(old, line) {
				continue
			}
			if why := missingVersionGate(line, format); why != "" {
				t.Errorf("%q is not in format %d, %s", line, format, why)
			}
		}
		for _, line := range old {
			if !slices.Contains(vocabulary(), line) {
				t.Errorf("%q of format %d is no longer supported: old logs cannot be read", line, format)
			}
		}
	}
}

// missingVersionGate returns an error message unless line, a command, field or setting that format lacks, is marked as requiring a
// newer format.
func missingVersionGate(line string, format Format) string {
	kind, rest, _ := strings.Cut(line, " ")
	switch kind {
	case "setting":
		name, _, _ := strings.Cut(rest, ":")
		if d, _ := FindSetting(name); d.Since <= format {
			return fmt.Sprintf("so its row must have Since: %d", format+1)
		}
	case "value":
		if name, value, _ := strings.Cut(rest, " "); (SettingSet{name, value}).since() <= format {
			return fmt.Sprintf("so SettingSet.since must be %d for it", format+1)
		}
	case "command":
		typeName, path, _ := strings.Cut(rest, ".")
		for _, body := range bodies() {
			if body.typeName() != typeName || typeName == (FormatRaise{}).typeName() {
				continue
			}
			if path == "" && (Command{Body: zeroOf(body)}).Needs() <= format {
				return fmt.Sprintf("so its since() must be %d", format+1)
			}
			// A new field must require a newer format when set, and be omitted when zero.
			if path != "" && (Command{Body: body}).Needs() <= format {
				return fmt.Sprintf("so since() must be %d where it is set", format+1)
			}
			zero, err := json.Marshal(zeroOf(body))
			if err != nil {
				return err.Error()
			}
			if strings.Contains(string(zero), `"`+path+`":`) && (Command{Body: zeroOf(body)}).Needs() <= format {
				return "so it must be left out while it is zero (omitempty)"
			}
		}
	}
	return ""
}

func TestUngatedAdditionsAreDetected(t *testing.T) {
	for _, line := range []string{"setting timeout: duration  0 0", "command group-add", "command group-add.speed"} {
		if missingVersionGate(line, StateFormat) == "" {
			t.Errorf("%s: not found", line)
		}
	}
}

func zeroOf(body Body) Body { return reflect.New(reflect.TypeOf(body)).Elem().Interface().(Body) }

// TestOldStateStaysOld checks that old commands add no new fields to a state of the oldest format.
func TestOldStateStaysOld(t *testing.T) {
	text, err := os.ReadFile(formatFile(oldestFormat))
	if err != nil {
		t.Fatal(err)
	}
	s := moving(t).clone()
	s.Format, s.Stamps, s.Journal = oldestFormat, Stamps{}, Journal{} // the oldest format has neither
	s.History = s.News()                                              // without events
	s = mustApply(t, s, SettingSet{Name: "timeout", Value: "5s"})
	for _, path := range pathsOf(mustEncode(t, s)) {
		if !strings.Contains("\n"+string(text), "\n"+path+"\n") {
			t.Errorf("a state of format %d has %s", oldestFormat, path)
		}
	}
}

// trial is a command that needs the newest format.
type trial struct{}

func (trial) typeName() string                     { return "trial" }
func (trial) since() Format                        { return StateFormat }
func (trial) describe(*State) string               { return "" }
func (trial) apply(*State, Command, uint64) *Error { return nil }

func TestAdmit(t *testing.T) {
	old := initialised(t).clone()
	old.Format = oldestFormat
	for name, c := range map[string]struct {
		state *State
		body  Body
		want  Code
	}{
		"known":               {old, SettingSet{Name: "timeout", Value: "5s"}, CodeOK},
		"newer command":       {old, trial{}, CodeUpgrade},
		"no setting":          {old, SettingSet{Name: "speed", Value: "11"}, CodeBadArg},
		"newer command, then": {initialised(t), trial{}, CodeOK},
		"the raise":           {old, FormatRaise{Format: StateFormat}, CodeOK},
		"the raise, twice":    {initialised(t), FormatRaise{Format: StateFormat}, CodeStale},
		"the raise, back":     {initialised(t), FormatRaise{Format: oldestFormat}, CodeStale},
	} {
		next, outcome := Apply(c.state, c.state.Epoch+1, Command{Body: c.body})
		if outcome.Code != c.want {
			t.Errorf("%s: %v, want %q", name, outcome.Err(), c.want)
		}
		if admitted := c.state.Admit(Command{Body: c.body}) == nil; admitted != (c.want != CodeUpgrade) {
			t.Errorf("%s: admitted %v", name, admitted)
		}
		if raise, ok := c.body.(FormatRaise); ok && c.want == CodeOK && next.Format != raise.Format {
			t.Errorf("%s: format %d", name, next.Format)
		}
	}
}

func TestUnsupportedFormatIsRejected(t *testing.T) {
	for _, text := range []string{
		fmt.Sprintf(`{"format":1,"type":"format-raise","request_id":"r","body":{"format":%d}}`, StateFormat+1),
		`{"format":1,"type":"format-raise","request_id":"r","body":{"format":"3"}}`,
	} {
		if _, err := DecodeCommand([]byte(text)); !errors.Is(err, ErrUnknownCommand) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// pathsOf returns the paths of all fields in an encoded state, in the notation of vocabulary.
func pathsOf(encoded string) []string {
	var whole any
	if err := json.Unmarshal([]byte(encoded), &whole); err != nil {
		panic(err)
	}
	found := map[string]bool{}
	// The keys of these maps are IDs, not field names.
	byID := []string{"state.groups", "state.nodes", "state.jobs", "state.settings"}
	var walk func(path string, value any)
	walk = func(path string, value any) {
		found[path] = true
		switch value := value.(type) {
		case []any:
			for _, element := range value {
				walk(path, element)
			}
		case map[string]any:
			for key, element := range value {
				if slices.Contains(byID, path) {
					walk(path, element)
				} else {
					walk(path+"."+key, element)
				}
			}
		}
	}
	walk("state", whole)
	return slices.Sorted(maps.Keys(found))
}

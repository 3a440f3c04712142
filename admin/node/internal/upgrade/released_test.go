package upgrade_test

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/admin/api"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var writeInterface = flag.String("write-interface", "", "write today's interface to this file, for a release")

// TestReleasedInterface checks that every command, flag, reply field, route and metric of each release still exists. Additions are
// allowed.
func TestReleasedInterface(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master, replica, other := resptest.StartRedis(t), resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{master.Addr, replica.Addr}, []string{other.Addr})
	nodetest.RunJob(t, c, topology.SlotMove{Start: 0, End: 9, From: 1, To: 2})
	nodetest.Do(t, c.Addr(0), "SET", "text", "text")
	today := map[string]bool{}
	add := func(format string, args ...any) { today[fmt.Sprintf(format, args...)] = true }
	addCommands(t, add)
	addGrammar(t, c.Addr(0), add)
	nodetest.WaitFor(t, "error rates", func() error { // error rates are reported only while errors occur
		if _, err := nodetest.Try(t, c.Addr(0), "INCR", "text"); err == nil {
			t.Fatal("INCR of a non-integer succeeded")
		}
		addReplies(t, c.Addr(0), add)
		if !today["reply CODIS.INFO codis_error_N"] {
			return errors.New("CODIS.INFO reports none")
		}
		return nil
	})
	addHTTP(t, "http://"+c.Nodes[0].Config.HTTPAddr, add)
	nodetest.WaitFor(t, "the metrics", func() error {
		nodetest.AddMetrics(t, c.Nodes[0].Metrics(), add)
		if !today["metric codis_server_lag_bytes"] {
			return errors.New("the replica's lag is not known yet")
		}
		return nil
	})
	if *writeInterface != "" {
		lines := slices.Sorted(maps.Keys(today))
		nodetest.Must(t, os.WriteFile(*writeInterface, []byte(strings.Join(lines, "\n")+"\n"), 0o600))
	}
	files, err := filepath.Glob(nodetest.Root + "testdata/released/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no released interface: %v", err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		nodetest.Must(t, err)
		for line := range strings.Lines(string(text)) {
			if line = strings.TrimSpace(line); !today[line] {
				t.Errorf("%s: gone: %s", filepath.Base(file), line)
			}
		}
	}
}

var (
	helpCommand = regexp.MustCompile(`(?m)^ {3,5}([a-z]+)(?:,| {2}).*$`)
	helpFlag    = regexp.MustCompile(`(?m)^ {3}(--[a-z-]+)`)
	helpVar     = regexp.MustCompile(`\[\$(CODIS_[A-Z_]+)\]`)
)

// addCommands adds the binary's commands, flags and environment variables, by walking its --help output.
func addCommands(t *testing.T, add func(string, ...any), required ...string) {
	t.Helper()
	code, help := nodetest.RunBinary(t, append(slices.Clone(required), "--help")...)
	if code != 0 {
		t.Errorf("codis %s --help: exit code %d: %s", strings.Join(required, " "), code, help)
	}
	name := strings.Join(append([]string{"codis"}, required...), " ")
	add("command %s", name)
	_, options, _ := strings.Cut(help, "OPTIONS:")
	for _, m := range helpFlag.FindAllStringSubmatch(options, -1) {
		add("command %s %s", name, m[1])
	}
	for _, m := range helpVar.FindAllStringSubmatch(options, -1) {
		add("environment %s %s", name, m[1])
	}
	_, commands, _ := strings.Cut(help, "\nCOMMANDS:")
	commands, _, _ = strings.Cut(commands, "OPTIONS:")
	for _, m := range helpCommand.FindAllStringSubmatch(commands, -1) {
		if m[1] != "help" {
			addCommands(t, add, append(slices.Clone(required), m[1])...)
		}
	}
}

// addGrammar adds the settings and the commands of CODIS.HELP. Each command gets one line for its required arguments and one per
// option.
func addGrammar(t *testing.T, addr string, add func(string, ...any)) {
	t.Helper()
	for _, line := range nodetest.Do(t, addr, "CODIS.HELP").Strings() {
		required, optional := splitGrammar(line)
		if !strings.HasPrefix(line, "CODIS.") || strings.Contains(line, ":") {
			continue
		}
		add("grammar %s", required)
		for _, option := range optional {
			add("grammar %s %s", required, option)
		}
	}
	config := nodetest.Do(t, addr, "CODIS.CONFIG", "GET", "*").Array
	for i := 0; i < len(config); i += 2 {
		add("setting %s", config[i].Text())
	}
}

// splitGrammar splits "A b [C|D] [E f]" into "A b" and [C], [D], [E f].
func splitGrammar(line string) (required string, optional []string) {
	depth := 0
	var must, may strings.Builder
	for _, r := range line {
		if r == '[' {
			depth++
		}
		if depth == 0 {
			must.WriteRune(r)
		} else {
			may.WriteRune(r)
		}
		if r != ']' {
			continue
		}
		if depth--; depth == 0 {
			name, choices, _ := strings.Cut(strings.Trim(may.String(), "[]"), " ")
			if strings.Contains(name, "|") {
				name, choices = "", name
			}
			for choice := range strings.SplitSeq(choices, "|") {
				optional = append(optional, "["+strings.TrimSpace(name+" "+choice)+"]")
			}
			may.Reset()
		}
	}
	return strings.Join(strings.Fields(must.String()), " "), optional
}

// addReplies adds the field names of the admin commands' replies.
func addReplies(t *testing.T, addr string, add func(string, ...any)) {
	t.Helper()
	jobs := nodetest.Do(t, addr, "CODIS.JOBS")
	for _, command := range []string{"CODIS.NODES", "CODIS.GROUPS", "CODIS.JOBS", "CODIS.MIGRATE 20 29 2 DRYRUN", fmt.Sprint("CODIS.JOB ", jobs.Array[0].Array[1].Int)} {
		name, _, _ := strings.Cut(command, " ")
		addNames(nodetest.Do(t, addr, strings.Fields(command)...), "reply "+name+" ", add)
	}
	for _, command := range []string{"CODIS.INFO", "INFO"} {
		for line := range strings.Lines(nodetest.Do(t, addr, command).Text()) {
			if field, _, is := strings.Cut(line, ":"); is && !strings.Contains(field, "warning_") {
				add("reply %s %s", command, numbers.ReplaceAllString(field, "_N"))
			}
		}
	}
}

var (
	numbers   = regexp.MustCompile(`_[0-9]+\b`)
	fieldName = regexp.MustCompile(`^[a-z][a-z-]*$`)
)

// addNames recursively adds the field names of a reply that consists of name-value pairs.
func addNames(r resp.Reply, path string, add func(string, ...any)) {
	named := len(r.Array)%2 == 0
	for i := 0; i+1 < len(r.Array); i += 2 {
		named = named && r.Array[i].Kind == resp.KindBulk && fieldName.MatchString(r.Array[i].Text())
	}
	for i, item := range r.Array {
		switch {
		case !named:
			addNames(item, path, add)
		case i%2 == 0:
			add("%s%s", path, item.Text())
			addNames(r.Array[i+1], path+item.Text()+".", add)
		}
	}
}

// addHTTP adds the routes with their parameters, and the types of all properties, from the
// OpenAPI document.
func addHTTP(t *testing.T, base string, add func(string, ...any)) {
	t.Helper()
	status, text := nodetest.Get(t, base+api.Prefix+"/openapi.json")
	if status != http.StatusOK {
		t.Fatalf("status %d: %s", status, text)
	}
	var doc struct {
		Paths      map[string]map[string]struct{ Parameters []struct{ Name, In string } }
		Components struct {
			Schemas map[string]struct{ Properties map[string]map[string]any }
		}
	}
	nodetest.Must(t, json.Unmarshal([]byte(text), &doc))
	for path, methods := range doc.Paths {
		for method, op := range methods {
			route := strings.ToUpper(method) + " " + path
			add("route %s", route)
			for _, p := range op.Parameters {
				add("route %s %s %s", route, p.In, p.Name)
			}
		}
	}
	for name, schema := range doc.Components.Schemas {
		for property, about := range schema.Properties {
			add("schema %s.%s %s", name, property, typeIn(about))
		}
	}
}

// typeIn returns a short description of a schema's type.
func typeIn(schema map[string]any) string {
	if ref, is := schema["$ref"].(string); is {
		return ref[strings.LastIndex(ref, "/")+1:]
	}
	if items, is := schema["items"].(map[string]any); is {
		return fmt.Sprintf("%v of %s", schema["type"], typeIn(items))
	}
	return fmt.Sprint(schema["type"])
}

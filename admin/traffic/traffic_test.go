package traffic

import (
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"codis/router/resp/resptest"

	"golang.org/x/text/encoding/unicode"
)

// captures holds the expected results for each file in testdata.
var captures = map[string]struct {
	commands int
	failures []string
}{
	"monitor.txt": {14, []string{
		"2 SMOVE keys in different slots", "1 EVAL keys in different", "1 EVAL the script accesses undeclared keys", "1 SET in a transaction that spans",
		"1 SWAPDB SWAPDB is not supported", "1 FT.SEARCH unknown command",
	}},
	"slowlog.txt":     {5, []string{"1 SMOVE keys", "1 RPOPLPUSH keys"}},
	"slowlog-raw.txt": {5, []string{"1 SMOVE keys", "1 RPOPLPUSH keys"}},
	"slowlog-3.2.txt": {5, []string{"1 SMOVE keys", "1 RPOPLPUSH keys"}},
	"slowlog.json":    {5, []string{"1 SMOVE keys", "1 RPOPLPUSH keys"}},
}

func mustRead(t *testing.T, name string) string {
	t.Helper()
	text := resptest.ReadFile(t, filepath.Join("testdata", name))
	return string(text)
}

func checkReport(t *testing.T, text, name string) {
	t.Helper()
	r, err := Check(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := r.Print(&out); err != nil {
		t.Fatal(err)
	}
	want := captures[name]
	got := strings.Join(strings.Fields(out.String()), " ")
	if r.Commands != want.commands {
		t.Errorf("%d commands, want %d", r.Commands, want.commands)
	}
	if len(r.failures) != len(want.failures) {
		t.Errorf("%d kinds of errors, want %d", len(r.failures), len(want.failures))
	}
	for _, failure := range want.failures {
		if !strings.Contains(got, failure) {
			t.Errorf("no %q", failure)
		}
	}
	if t.Failed() {
		t.Log(out.String())
	}
}

// TestCheck checks each capture in several encodings and with common editing artefacts.
func TestCheck(t *testing.T) {
	t.Parallel()
	for name := range captures {
		text := mustRead(t, name)
		windows := strings.ReplaceAll(text, "\n", "\r\n")
		utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(windows)
		if err != nil {
			t.Fatal(err)
		}
		for form, text := range map[string]string{
			"as printed": text, "CRLF": windows, "UTF-16": utf16, "BOM": "\ufeff" + text,
			"without its last line break": strings.TrimRight(text, "\n"),
			"trailing spaces":             strings.ReplaceAll(text, "\n", "  \n"),
			"after a prompt":              "127.0.0.1:6379> command\n" + text,
		} {
			if form == "after a prompt" && strings.HasSuffix(name, ".json") {
				continue
			}
			t.Run(name+" "+form, func(t *testing.T) { checkReport(t, text, name) })
		}
	}
}

// TestCheckTruncatedInput checks an incomplete last MONITOR line and arguments truncated by SLOWLOG.
func TestCheckTruncatedInput(t *testing.T) {
	t.Parallel()
	const line = `1.5 [0 127.0.0.1:1] "get" "a"` + "\n"
	r, err := Check(strings.NewReader(line + `1.6 [0 127.0.0.1:1] "smove" "a" "b`))
	if err != nil || r.Commands != 1 || r.Failures() != 0 {
		t.Errorf("%+v, %v", r, err)
	}
	long := strings.Repeat("x", 128) + "... (72 more bytes)"
	for args, want := range map[string]int{
		`"` + long + `" "b" "c"`:       0, // the slot of the first key is unknown
		`"{a}` + long + `" "b" "c"`:    1,
		`"{a}` + long + `" "{a}b" "c"`: 0,
	} {
		if r, err := Check(strings.NewReader(`1.5 [0 127.0.0.1:1] "smove" ` + args + "\n")); err != nil || r.Failures() != want {
			t.Errorf("%s: %+v, %v, want %d", args, r, err, want)
		}
	}
}

func TestCheckRefuses(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]error{"": ErrNoCommands, "hello\n": ErrNoCommands, "a\x00b\x00\n\x00": nil} {
		r, err := Check(strings.NewReader(text))
		if err == nil || want != nil && !errors.Is(err, want) {
			t.Errorf("%q: %+v, %v", text, r, err)
		}
	}
}

// FuzzCheck checks that any input yields either a printable report or an error.
func FuzzCheck(f *testing.F) {
	for _, text := range []string{"1.5 [0 lua] \"get\" \"a\"\n", " 1) 1) (integer) 9\n    4) 1) \"get\"\n       2) \"a\"\n", "9\n1527243131\n3\nget\na\n", `[[9,1,2,["get","a"]]]`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if r, err := Check(strings.NewReader(text)); err == nil && (r.Commands < 1 || r.Print(io.Discard) != nil) {
			t.Errorf("%+v", r)
		}
	})
}

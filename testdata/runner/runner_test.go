package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// sample is a package whose tests log their names and servers.
const sample = `package sample

import ("fmt"; "os"; "path/filepath"; "testing")

var server = filepath.SplitList(os.Getenv("PATH"))[0]

func ran(t *testing.T, suffix string) {
	f, _ := os.OpenFile("log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	fmt.Fprintln(f, t.Name()+suffix)
}
func long(t *testing.T) { if testing.Short() { t.Skip() }; ran(t, "") }

func TestQuick(t *testing.T) { ran(t, "") }
func TestLong(t *testing.T) { long(t) }
func TestLongFails(t *testing.T) { long(t); t.Fail() }
func TestMixed(t *testing.T) { t.Run("quick", TestQuick); t.Run("a/b (long)", long) }
func TestNewer(t *testing.T) { if server != "/b" { t.Skip() }; ran(t, server) }
func TestEvery(t *testing.T) { t.Attr("every-server", "true"); if server == "/a" { t.Skip() }; ran(t, server) }
func TestNever(t *testing.T) { t.Skip() }
`

func TestStagesRunEachTestOnce(t *testing.T) {
	resptest.Long(t)
	t.Setenv("PATH", "/default:"+os.Getenv("PATH"))
	r := &runner{out: io.Discard, root: t.TempDir(), processes: 2, servers: []string{"", "/a", "/b"}, strict: true}
	for name, text := range map[string]string{"go.mod": "module codis\ngo 1.26\n", "sample_test.go": sample} {
		if err := os.WriteFile(filepath.Join(r.root, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	wantLog := func(want string) {
		t.Helper()
		path := filepath.Join(r.root, "log")
		defer os.Remove(path)
		if got := strings.Join(slices.Sorted(strings.FieldsSeq(string(resptest.ReadFile(t, path)))), " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	if err := r.firstStage([]string{"./..."}); err != nil {
		t.Fatal(err)
	}
	wantLog("TestEvery/default TestMixed/quick TestQuick")
	if err := r.secondStage(); err == nil || !resptest.ContainsAll(err.Error(), "TestLongFails", "TestNever did not run") || strings.Contains(err.Error(), "TestEvery") {
		t.Errorf("got %v, want the failed test and the one that never ran", err)
	}
	wantLog("TestEvery/b TestLong TestLongFails TestMixed/a/b_(long) TestNewer/b")
}

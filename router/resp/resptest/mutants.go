package resptest

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Mutant is a deliberate bug that the tests must catch. It is compiled into a separate test binary, so product code needs no switch
// for it.
type Mutant struct {
	Name string
	// New replaces Old, which must occur exactly once in File. In New, MUTANT is true only while this mutant is active, and
	// zeroIf(MUTANT, x) then yields the zero value instead of x.
	File, Old, New string
	// Caught lists command lines for the test binary, such as "-test.run=TestX -seed=7". Each must fail with the mutant and pass
	// without it.
	Caught []string
}

const mutantSwitch = `package %s

import "os"

func mutant(name string) bool { return os.Getenv("MUTANT") == name }

func zeroIf[T any](yes bool, value T) (zero T) {
	if yes {
		return zero
	}
	return value
}
`

// Mutants builds the current package once with all mutants, and tests each of them.
func Mutants(t *testing.T, mutants []Mutant) {
	t.Helper()
	Long(t)
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	scratch := t.TempDir()
	files := map[string]string{}
	for _, m := range mutants {
		text, changed := files[m.File]
		if !changed {
			original, err := os.ReadFile(m.File)
			if err != nil {
				t.Fatal(err)
			}
			text = string(original)
		}
		if n := strings.Count(text, m.Old); n != 1 {
			t.Fatalf("%s: %s has %q %d times", m.Name, m.File, m.Old, n)
		}
		files[m.File] = strings.Replace(text, m.Old, strings.ReplaceAll(m.New, "MUTANT", "mutant(\""+m.Name+"\")"), 1)
	}
	for _, m := range mutants {
		files[filepath.Join(filepath.Dir(m.File), "mutant_switch.go")] = fmt.Sprintf(mutantSwitch, packageOf(t, m.File))
	}
	overlay := map[string]map[string]string{"Replace": {}}
	for name, text := range files {
		path := filepath.Join(scratch, url.PathEscape(name))
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		overlay["Replace"][filepath.Join(dir, name)] = path
	}
	list, err := json.Marshal(overlay)
	if err != nil {
		t.Fatal(err)
	}
	binary, overlayFile := filepath.Join(scratch, "mutants.test"), filepath.Join(scratch, "overlay.json")
	if err := os.WriteFile(overlayFile, list, 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-ldflags=-s", "-overlay", overlayFile, "-o", binary, ".").CombinedOutput(); err != nil {
		t.Fatalf("build the mutants: %v: %s", err, out)
	}
	sound := map[string]bool{}
	for _, m := range mutants {
		for _, args := range m.Caught {
			t.Run(m.Name+" "+args, func(t *testing.T) {
				t.Parallel()
				// Require a test failure, not merely a binary that cannot run.
				if out, err := try(t, binary, m.Name, args); err == nil || !strings.Contains(out, "--- FAIL: ") {
					t.Errorf("not caught: %v: %s", err, out)
				}
			})
			if sound[args] {
				continue
			}
			sound[args] = true
			t.Run("no mutant "+args, func(t *testing.T) {
				t.Parallel()
				if out, err := try(t, binary, "", args); err != nil {
					t.Errorf("%v: %s", err, out)
				}
			})
		}
	}
}

// try runs the tests with one mutant active.
func try(t *testing.T, binary, mutant, args string) (output string, err error) {
	t.Helper()
	run := exec.CommandContext(t.Context(), binary, strings.Fields(args)...)
	run.Env = append(os.Environ(), "MUTANT="+mutant)
	out, err := run.CombinedOutput()
	return string(out), err
}

func packageOf(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if name, is := strings.CutPrefix(line, "package "); is {
			return strings.TrimSpace(name)
		}
	}
	t.Fatalf("%s is of no package", file)
	return ""
}

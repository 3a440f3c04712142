// Package packaging tests the files that are installed alongside the binary. `make package-test` installs the packages themselves.
package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"codis/admin/config"
	"codis/router/resp/resptest"
)

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestVersionsAgree checks that every file that repeats the version has the one in main.go.
func TestVersionsAgree(t *testing.T) {
	t.Parallel()
	firstMatch := func(file, pattern string) string {
		match := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(read(t, file))
		if match == nil {
			t.Fatalf("%s has no match for %s", file, pattern)
		}
		return match[1]
	}
	want := firstMatch("../../main.go", `^const release = "(\d+\.\d+\.\d+)"$`)
	for _, c := range []struct{ file, pattern string }{
		{"../../README.md", `This is version (\S+):`},
		{"../../README.md", `-t codis:(\S+)`},
		{"../docs/releases.md", `^## Version (\S+) \(\d{4}-\d\d-\d\d\)$`},
		{"Containerfile", `-t codis:(\S+)`},
		{"chart/Chart.yaml", `^version: (\S+)`},
		{"chart/Chart.yaml", `^appVersion: "(.+)"`},
		{"kubernetes.yaml", `^ +image: \S*codis:([^"\s]+)`},
	} {
		if got := firstMatch(c.file, c.pattern); got != want {
			t.Errorf("%s: %s matches version %s, want %s", c.file, c.pattern, got, want)
		}
	}
}

// TestUnit checks that the systemd units are valid, and that the service is well sandboxed.
func TestUnit(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		resptest.Unavailable(t, "there is no systemd here")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, args := t.TempDir(), []string{"verify"}
	uninstalled := strings.NewReplacer("/usr/bin/codis", self, "Documentation=man:codis(1)\n", "")
	for _, name := range []string{"codis.service", "codis-servers.service", "codis-backup.service", "codis-backup.timer"} {
		args = append(args, filepath.Join(dir, name))
		if err := os.WriteFile(filepath.Join(dir, name), []byte(uninstalled.Replace(read(t, name))), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := exec.CommandContext(t.Context(), "systemd-analyze", args...).CombinedOutput(); err != nil || strings.Contains(string(out), dir) {
		t.Errorf("%v: %s", err, out)
	}
	path := filepath.Join(dir, "codis.service")
	// The exposure score ranges from 0 (best) to 100. A score above 20 means that a restriction was removed.
	if out, err := exec.CommandContext(t.Context(), "systemd-analyze", "security", "--offline=true", "--threshold=20", path).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// TestOptionNames checks that the unit and the manifest use only flags and variables that exist.
func TestOptionNames(t *testing.T) {
	t.Parallel()
	known := config.Example() + "\n#user" // the CLI reads CODIS_USER
	for _, file := range []string{"codis.service", "kubernetes.yaml"} {
		text := read(t, file)
		for _, found := range regexp.MustCompile(`CODIS_([A-Z_]+)\b|codis start ([^\n]+)`).FindAllStringSubmatch(text, -1) {
			names := []string{strings.ToLower(strings.ReplaceAll(found[1], "_", "-"))}
			if found[1] == "" {
				names = regexp.MustCompile(`--([a-z-]+)`).FindAllString(found[2], -1)
			}
			for _, name := range names {
				if name = strings.TrimPrefix(name, "--"); name != config.FileFlag && !strings.Contains(known, "\n#"+name) {
					t.Errorf("%s: codis start has no %q", file, name)
				}
			}
		}
	}
}

// TestScripts checks the syntax of the shell scripts, including the one embedded in the manifest.
func TestScripts(t *testing.T) {
	t.Parallel()
	_, script, _ := strings.Cut(read(t, "kubernetes.yaml"), "- |\n")
	script, _, _ = strings.Cut(script, "          image:")
	texts := map[string]string{"kubernetes.yaml": script}
	for _, pattern := range []string{"*.sh", "scripts/*.sh"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: %q, %v", pattern, files, err)
		}
		for _, file := range files {
			texts[file] = read(t, file)
		}
	}
	for name, text := range texts {
		cmd := exec.CommandContext(t.Context(), "sh", "-n")
		cmd.Stdin = strings.NewReader(text)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", name, err, out)
		}
	}
}

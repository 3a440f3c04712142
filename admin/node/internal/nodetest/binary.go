package nodetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	_ "codis/admin/cli" // so that a change to the CLI invalidates cached test results
	"codis/router/resp/resptest"
)

// Root is the path of the repository, relative to the directory of a suite.
const Root = "../../../../"

// Version is the version that the binary under test reports.
const Version = "v1.2.3-test"

// build creates bin/test/FLAGS/name/codis by running commands, in which $OUT is that path. All suites share these binaries, and a
// file lock keeps them from building the same one concurrently. Different GOFLAGS, such as -race, get different directories.
func build(name, commands string) (string, error) {
	dir, err := filepath.Abs(fmt.Sprintf("%sbin/test/%08x/%s", Root, crc32.ChecksumIEEE([]byte(os.Getenv("GOFLAGS"))), name))
	if err := errors.Join(err, os.MkdirAll(dir, 0o755)); err != nil {
		return "", err
	}
	lock, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", err
	}
	path := filepath.Join(dir, "codis")
	cmd := exec.Command("sh", "-ec", commands)
	cmd.Dir, cmd.Env = Root, append(os.Environ(), "OUT="+path, "GOGC=400") // a larger heap makes the compiler faster
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build codis (%s): %w: %s", name, err, out)
	}
	return path, nil
}

// current builds the working tree's binary once per process. Under testdata/runner, only the first process of a run does.
var current = sync.OnceValues(func() (string, error) {
	return build("current", `test "$(cat "$OUT.run" 2>/dev/null)" != "${CODIS_TEST_RUN:-none}" || exit 0
		go build -ldflags "-X main.version=`+Version+`" -o "$OUT" .
		echo "$CODIS_TEST_RUN" >"$OUT.run"`)
})

// Binary returns the path of the codis binary built from the working tree.
func Binary(tb testing.TB) string {
	tb.Helper()
	path, err := current()
	Must(tb, err)
	return path
}

// MutantBinary returns the path of a codis binary with deliberate bugs. Each Mutant.File is relative to the repository.
func MutantBinary(tb testing.TB, name string, mutants []resptest.Mutant) string {
	tb.Helper()
	dir, replaced := tb.TempDir(), map[string]string{}
	for i, m := range mutants {
		text := ReadFile(tb, Root+m.File)
		if n := strings.Count(text, m.Old); n != 1 {
			tb.Fatalf("%s has %q %d times", m.File, m.Old, n)
		}
		replaced[m.File] = filepath.Join(dir, fmt.Sprint(i, ".go"))
		Must(tb, os.WriteFile(replaced[m.File], []byte(strings.Replace(text, m.Old, m.New, 1)), 0o600))
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": replaced})
	Must(tb, os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600))
	path, err := build(name, fmt.Sprintf(`go build -overlay '%s/overlay.json' -ldflags -s -o "$OUT" .`, dir))
	Must(tb, err)
	return path
}

// ReleasedBinary returns the path of a codis binary that is built from a commit and reports the given version. It is not
// optimized, because compiling takes longer than the tests that run it.
func ReleasedBinary(tb testing.TB, commit, version string) string {
	tb.Helper()
	resptest.Long(tb)
	if out, err := exec.Command("git", "cat-file", "-e", commit).CombinedOutput(); err != nil {
		resptest.Unavailable(tb, "commit %s is not in this clone; run git fetch --unshallow: %v: %s", commit, err, out)
	}
	path, err := build(commit+"-"+version, fmt.Sprintf(`test ! -x "$OUT" || exit 0
		source=$(go env GOCACHE)/codis-%[1]s # Go's build cache needs the same path in every clone
		mkdir -p "$source"
		exec 9<"$source"
		flock 9
		git archive %[1]s | tar -x -C "$source"
		go build -C "$source" -buildvcs=false -gcflags "codis/...=-N -l -dwarf=false" -ldflags "-s -X main.version=%[2]s" -o "$OUT.new" .
		mv "$OUT.new" "$OUT"`, commit, version))
	Must(tb, err)
	return path
}

// RunBinary runs the codis binary and returns its exit code (-1 if it was killed after Timeout) and its combined output.
func RunBinary(tb testing.TB, args ...string) (code int, output string) {
	tb.Helper()
	path := Binary(tb)
	cmd := exec.CommandContext(Within(tb, Timeout), path, args...)
	out, err := cmd.CombinedOutput()
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		tb.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), string(out)
}

// WantExit runs the codis binary, and requires an exit code and a text in its output.
func WantExit(tb testing.TB, code int, want string, args ...string) {
	tb.Helper()
	if got, out := RunBinary(tb, args...); got != code || !strings.Contains(out, want) {
		tb.Fatalf("codis %s: got exit code %d, want %d with %q:\n%s", strings.Join(args, " "), got, code, want, out)
	}
}

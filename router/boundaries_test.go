package router

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestFeatureBoundaries keeps every file but those of the core out of the I/O state of sessions and backends.
func TestFeatureBoundaries(t *testing.T) {
	t.Parallel()
	core := strings.Fields("in inPos out unsent conn fifo head tail pause unpause enqueue shelve markDirty writeNow")
	fset := token.NewFileSet()
	coreFiles := strings.Fields("backend backend_dial budget drain durable fallback hold huge inflight large lease loop marker operations output request server session window")
	names, _ := filepath.Glob("*.go")
	if len(names) <= len(coreFiles) {
		t.Fatalf("found only %q", names)
	}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") || slices.Contains(coreFiles, strings.TrimSuffix(name, ".go")) {
			continue
		}
		file, err := parser.ParseFile(fset, name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if sel, ok := node.(*ast.SelectorExpr); ok && slices.Contains(core, sel.Sel.Name) {
				t.Errorf("%s: uses %s directly, see operations.go", fset.Position(sel.Pos()), sel.Sel.Name)
			}
		}
	}
}

// TestLayering checks that the router depends on neither admin, Raft nor the migration code. It shares only the topology,
// the reserved key names and the replication position with them.
func TestLayering(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("go", "list", "-f", `{{if ne .Name "resptest"}}{{join .Deps " "}}{{end}}`, "./...").Output()
	if err != nil {
		t.Fatal(err)
	}
	shared := []string{"codis/raftstore/topology", "codis/raftstore/period", "codis/migrate/fence", "codis/migrate/position"}
	for path := range strings.FieldsSeq(string(out)) {
		within := func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
		if slices.ContainsFunc([]string{"codis/admin", "codis/raftstore", "codis/migrate"}, within) && !slices.ContainsFunc(shared, within) {
			t.Errorf("the router depends on %s", path)
		}
	}
}

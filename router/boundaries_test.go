package router

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// TestFeatureBoundaries keeps the features out of the I/O state of sessions and backends.
func TestFeatureBoundaries(t *testing.T) {
	t.Parallel()
	core := strings.Fields("in inPos out unsent conn fifo head tail pause unpause enqueue shelve markDirty writeNow")
	fset := token.NewFileSet()
	for name := range strings.FieldsSeq(`block block_queue block_stream block_take compose pubsub_subscribe discovery hotcache pubsub pubsub_listener script_users
		monitor scan scripts split tracking tracking_broadcast transaction transaction_split transaction_watch wait
		locate script_guard script_acl script_audit script_functions script_history script_lists script_wrap sampler transaction_frames transaction_server transaction_slots module_sampler
		colocate script_rehearsal transaction_park`) {
		file, err := parser.ParseFile(fset, name+".go", nil, 0)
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

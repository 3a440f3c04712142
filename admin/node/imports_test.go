package node_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// TestImports checks that only raftstore imports hashicorp/raft, and that product code imports no test helpers.
func TestImports(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, p := range listPackages(t) {
		for _, imported := range p.Imports {
			if strings.HasPrefix(imported, "github.com/hashicorp/raft") && !strings.HasPrefix(p.ImportPath, "codis/raftstore") {
				t.Errorf("%s imports %s: only raftstore may", p.ImportPath, imported)
			}
			if strings.HasSuffix(imported, "test") && !strings.HasPrefix(p.ImportPath, "codis/testdata/") && !strings.HasSuffix(p.ImportPath, "test") {
				t.Errorf("%s imports %s outside tests", p.ImportPath, imported)
			}
		}
	}
}

type goPackage struct {
	ImportPath string
	Imports    []string
}

func listPackages(t *testing.T) []goPackage {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-json=ImportPath,Imports", "codis/...")
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	var list []goPackage
	for decoder := json.NewDecoder(bufio.NewReader(out)); ; {
		var p goPackage
		if err := decoder.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		list = append(list, p)
	}
	if err := cmd.Wait(); err != nil || len(list) == 0 {
		t.Fatalf("go list: %d packages, %v", len(list), err)
	}
	return list
}

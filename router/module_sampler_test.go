package router

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

func TestModuleWithUndeclaredKeys(t *testing.T) {
	t.Parallel()
	resptest.Long(t)
	if _, err := exec.LookPath("cc"); err != nil {
		resptest.Unavailable(t, "needs a C compiler: %v", err)
	}
	module := filepath.Join(t.TempDir(), "undeclared.so")
	if out, err := exec.Command("cc", "-shared", "-fPIC", "-o", module, "testdata/undeclared.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	start := func() string { return resptest.StartRedis(t, "--loadmodule", module).Addr }
	one, two := newRouter(t, Config{}, withSettings(t, newState(t, start()), "colocate", "suggest")), newRouter(t, Config{}, newState(t, start(), start()))
	w, sharded := dialWire(t, one), dialWire(t, two)
	resptest.WaitFor(t, "the module's commands", func() bool { return w.do("OTHER.MERGE", "k")+sharded.do("OTHER.MERGE", "k") == ":0\r\n:0\r\n" })
	w.wantPart("OK", "MSET s:a 1 s:b 22 t:a 1 t:b 1 fine 1")
	w.wantPart(":1", "RPUSH list x")
	for _, c := range []struct{ lines, want string }{
		{"CMS.MERGE cms:dst 2 cms:a cms:b WEIGHTS 1 2", "ADD cms PREFIX cms:]"},
		{"JSON.MGET doc:1 doc:2 $.path", "[]"},
		{"OTHER.MERGE s:a 1 s:b", "script OTHER.MERGE accesses undeclared keys s:*"},
		{"MULTI;OTHER.MERGE t:a t:b;EXEC", "PREFIX t:"},
		{"OTHER.MERGE fine list missing", "[]"},
	} {
		one.ForgetAffinities(t.Context())
		for line := range strings.SplitSeq(c.lines, ";") {
			if got := w.do(strings.Fields(line)...); got[0] == '-' {
				t.Errorf("%s: %q", line, got)
			}
		}
		w.wantPart("1", "GET fine") // runs after the sampler's requests
		if got := suggested(t, one); !strings.Contains(got, c.want) {
			t.Errorf("%s: suggested %s, want %s", c.lines, got, c.want)
		}
	}
	sharded.wantPart("run CODIS.COLOCATE ADD cms PREFIX cms:", "CMS.MERGE cms:dst 2 cms:a cms:b")
	sharded.wantPart(":0", "CMS.MERGE {c}dst 2 {c}a {c}b")
	near, far := keysOf(two, 1, 1, "doc")[0], keysOf(two, 2, 1, "doc")[0]
	sharded.wantPart("OK", "MSET", near, "1", far, "22")
	sharded.wantReply("*3\r\n:2\r\n:1\r\n:0\r\n", "JSON.MGET", far, near, "none", "$")
	sharded.wantPart("-ERR", "CMS.MERGE dst")
}

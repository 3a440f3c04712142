package cli

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "codis.conf")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestAddressFromConfigFile(t *testing.T) {
	addr := startNode(t, "")
	_, port, _ := net.SplitHostPort(addr)
	t.Setenv("CODIS_ADDR", "") // restores the variable afterwards
	os.Unsetenv("CODIS_ADDR")
	for _, text := range []string{"addr " + addr, "\ufeffsecret-file missing\r\naddr 0.0.0.0:" + port + "\r\n", "addr :" + port} {
		t.Setenv("CODIS_CONFIG", writeConfig(t, text))
		if r := run(t, "", "nodes"); r.code != 0 {
			t.Errorf("%q: %+v", text, r)
		}
	}
	t.Setenv("CODIS_CONFIG", writeConfig(t, "adr x"))
	if r := run(t, "", "nodes"); r.code == 0 || !strings.Contains(r.err, "line 1") {
		t.Errorf("invalid file: %+v", r)
	}
	if r := run(t, "", "nodes", "--addr", addr); r.code != 0 {
		t.Errorf("--addr must take precedence: %+v", r)
	}
}

func TestFallbackAddr(t *testing.T) {
	const down = "127.0.0.1:0" // nothing can listen on port 0
	up, valid, invalid := startNode(t, ""), writeConfig(t, "addr node1:19000"), writeConfig(t, "adr x")
	for _, c := range []struct{ preferred, path, want string }{
		{up, valid, up}, {up, invalid, up}, {down, valid, "node1:19000"}, {down, valid + ".missing", down}, {down, invalid, ""},
	} {
		if got, err := fallbackAddr(c.preferred, c.path); got != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestDeleteTargetKeysFlag(t *testing.T) {
	for flag, want := range map[string]bool{"--delete-target-keys": true, "--consent": true, "--consent=false": false} {
		t.Setenv("CODIS_ADDR", startNode(t, ""))
		for _, line := range []string{"group add 1 10.0.0.1:6379", "group add 2 10.0.0.2:6379", "assign 0 1023 1", "migrate 0 9 2 " + flag} {
			if r := run(t, "", strings.Fields(line)...); r.code != 0 {
				t.Fatalf("%s: %+v", line, r)
			}
		}
		if r := run(t, "", "jobs", "--json"); strings.Contains(r.out, `"consent": true`) != want {
			t.Errorf("%s: %+v", flag, r)
		}
	}
}

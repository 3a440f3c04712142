package manual_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestRemoteWrite runs Prometheus with the manual's remote-write configuration, and checks that it pushes a node's metrics.
func TestRemoteWrite(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	program, err := exec.LookPath("prometheus")
	if err != nil {
		t.Fatal("prometheus is missing: run make test-deps")
	}
	got := make(chan string, 1)
	influx := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil && bytes.Contains(body, []byte("codis_")) {
			select {
			case got <- r.URL.String():
			default:
			}
		}
	}))
	defer influx.Close()
	c := nodetest.NewCluster(t, 1)

	_, text, _ := strings.Cut(nodetest.ManualPage(t, "monitoring"), "## Remote write")
	_, text, _ = strings.Cut(text, "```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	for old, now := range map[string]string{
		"10s": "1s", "http://10.0.0.8:8086": influx.URL, "10.0.0.1:39000": c.Nodes[0].Config.HTTPAddr, `, "10.0.0.2:39000", "10.0.0.3:39000"`: "",
	} {
		if !strings.Contains(text, old) {
			t.Fatalf("the manual's configuration has no %s:\n%s", old, text)
		}
		text = strings.ReplaceAll(text, old, now)
	}
	text += "  queue_config: {batch_send_deadline: 100ms}\n" // the default is 5s
	dir := t.TempDir()
	file := filepath.Join(dir, "codis.yml")
	nodetest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	nodetest.StartCommand(t, program, "--enable-feature=agent", "--config.file="+file,
		"--storage.agent.path="+filepath.Join(dir, "data"), "--web.listen-address="+nodetest.FreeAddr(t))
	select {
	case url := <-got:
		if url != "/api/v1/prom/write?db=codis" {
			t.Errorf("pushed to %s", url)
		}
	case <-time.After(nodetest.Timeout):
		t.Error("nothing was pushed")
	}
}

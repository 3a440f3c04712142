// Package kubernetes tests the Helm chart and the manifest on a real kubelet. `make kube-test` runs it inside cluster.sh.
package kubernetes

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin"
	"codis/router/resp"
	"codis/testdata/lab/ledger"
)

// cluster is a Codis cluster named codis, in its own namespace.
type cluster struct {
	*testing.T
	namespace string
	writes    int64
	ledgers   []*ledger.Ledger
}

func newCluster(t *testing.T) *cluster {
	if os.Getenv("KUBE_DIR") == "" { // never touch the developer's own Kubernetes
		t.Skip("run make kube-test")
	}
	t.Parallel()
	c := &cluster{T: t, namespace: fmt.Sprintf("%s-%d", strings.ToLower(t.Name()), os.Getpid())}
	c.sh("kubectl create namespace $NS && kubectl label namespace $NS pod-security.kubernetes.io/enforce=restricted")
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := c.try("k get pods; k get events --field-selector type=Warning; for p in $(k get pods -o name); do echo == $p; k logs --tail 12 $p | cut -c-300; done")
			t.Log(out)
		}
		t.Logf("%d acknowledged writes were checked", c.writes)
		_, _ = c.try("k delete statefulsets,deployments,jobs,cronjobs --all --wait=false; k delete pods --all --grace-period 1 --wait=false")
	})
	return c
}

// try runs a script in the repository's root. In it, k is kubectl, and h installs or upgrades a release with small requests.
func (c *cluster) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eo", "pipefail", "-c", `k() { kubectl -n $NS "$@"; }
h() { helm -n $NS upgrade --install $1 admin/package/chart --reuse-values --timeout 8m --set image=codis:test,resources.requests.cpu=50m,resources.requests.memory=64Mi "${@:2}"; }
`+script)
	cmd.Env, cmd.WaitDelay = append(os.Environ(), "NS="+c.namespace), time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func (c *cluster) sh(script string) string {
	c.Helper()
	out, err := c.try(script)
	c.must(err)
	return out
}

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) eventually(limit time.Duration, check func() error) {
	c.Helper()
	for end := time.Now().Add(limit); ; time.Sleep(2 * time.Second) {
		if err := check(); err == nil || time.Now().After(end) {
			c.must(err)
			return
		}
	}
}

// await repeats a script until it succeeds.
func (c *cluster) await(limit time.Duration, script string) {
	c.Helper()
	c.eventually(limit, func() error { _, err := c.try(script); return err })
}

// settle waits until there are exactly this many ready pods, members and groups, every node has a server, and all are in sync.
func (c *cluster) settle(nodes, groups int) {
	c.Helper()
	c.await(5*time.Minute, fmt.Sprintf(`[ "$(k get statefulset codis -o jsonpath='{.status.replicas} {.status.readyReplicas} {.status.updatedReplicas}')" = '%d %[1]d %[1]d' ]`, nodes))
	c.eventually(3*time.Minute, func() error {
		var f admin.Fleet
		text, err := c.try("k exec codis-0 -- codis servers --json")
		if err = errors.Join(err, json.Unmarshal([]byte(text), &f)); err != nil {
			return err
		}
		ok := f.Settled && len(f.StopChecks) == nodes && f.Groups == groups
		for _, m := range f.Machines {
			ok = ok && m.Up && m.Drain == "" && len(m.Servers) > 0
		}
		if !ok {
			return errors.New(text)
		}
		return nil
	})
}

// service returns the connection options of a release's Service.
func (c *cluster) service(release string) resp.ClientOptions {
	c.Helper()
	password, err := base64.StdEncoding.DecodeString(c.sh("k get secret " + release + " -o jsonpath={.data.password}"))
	c.must(err)
	return resp.ClientOptions{Addr: c.sh("k get service "+release+" -o jsonpath={.spec.clusterIP}") + ":6379", Password: string(password), Timeout: 10 * time.Second}
}

// step runs an action under a write load through the Service, and then checks all writes of the test.
func (c *cluster) step(name string, action func()) {
	c.Helper()
	to, l, number, start := c.service("codis"), &ledger.Ledger{}, len(c.ledgers), time.Now()
	ctx, cancel := context.WithCancel(c.Context())
	var load sync.WaitGroup
	stop := func() { cancel(); load.Wait() }
	defer stop()
	load.Go(func() {
		l.Run(ctx, ledger.Load{Addrs: func() []string { return []string{to.Addr} }, Password: to.Password, Clients: 4, Depth: 5,
			Interval: 50 * time.Millisecond, Rotate: 100, Timeout: 5 * time.Second,
			Command: func(client, i int) []string {
				return []string{"INCR", fmt.Sprint("load:", number, ":", client, ":", i%100)}
			}})
	})
	c.eventually(time.Minute, func() error {
		if len(l.Acknowledged()) == 0 {
			return errors.New("no write was acknowledged")
		}
		return nil
	})
	action()
	stop()
	c.ledgers = append(c.ledgers, l)
	c.check("codis")
	var acknowledged int64
	var gap time.Duration
	for _, p := range l.Progress() {
		acknowledged, gap = acknowledged+int64(p.Acknowledged), max(gap, p.LongestGap)
	}
	c.writes += acknowledged
	c.Logf("%s: %s, %d acknowledged writes, %d client errors, longest gap %s", name, time.Since(start).Round(time.Second), acknowledged, len(l.TakeFailures()), gap.Round(time.Millisecond))
}

// check verifies that a release has each acknowledged write exactly once.
func (c *cluster) check(release string) {
	c.Helper()
	to := c.service(release)
	for _, l := range c.ledgers {
		c.must(l.Check(func(keys []string) (values []resp.Reply) {
			c.eventually(time.Minute, func() error {
				conn, err := resp.Dial(c.Context(), to)
				if err != nil {
					return err
				}
				defer conn.Close()
				reply, err := conn.Do(c.Context(), append([]string{"MGET"}, keys...)...)
				values = reply.Array
				return err
			})
			return values
		}))
	}
}

// job runs a command in a Job with the backup volume, as the guide does.
func (c *cluster) job(release, name, command string) string {
	c.Helper()
	c.sh(fmt.Sprintf("k create job %s --from=cronjob/%s-run --dry-run=client -o yaml | k set env --local -f - -o yaml RUN='%s' | k create -f -", name, release, command))
	return c.finish(name)
}

// finish waits for a Job to succeed, and returns its log.
func (c *cluster) finish(job string) string {
	c.Helper()
	return c.sh("k wait --for jsonpath='{.status.conditions[0].status}'=True --timeout 4m job/" + job + " >/dev/null; k logs job/" + job + "; k wait --for condition=Complete --timeout 20s job/" + job + " >/dev/null")
}

// noRestarts checks that no node's container has exited.
func (c *cluster) noRestarts() {
	c.Helper()
	if counts := c.sh("k get pods -l app=codis -o jsonpath={..restartCount}"); strings.Trim(counts, "0 ") != "" {
		c.Fatalf("restart counts: %s", counts)
	}
}

// The kubernetes suite runs the commands of the Kubernetes manifest as local processes.
package kubernetes_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"codis/admin"
	"codis/admin/demo/child"
	"codis/admin/fleet/supervisor"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// TestKubernetesManifest runs the manifest's commands with its environment. Each pod is a directory and a loopback address.
func TestKubernetesManifest(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	var other sync.WaitGroup
	defer other.Wait()
	other.Go(func() { t.Run("PodsLeaveAndReturn", testPodsLeaveAndReturn) }) // it mostly waits, so it shares this test's slot
	k := newKubelet(t)
	pods := []*child.Process{k.start(0), k.start(1), k.start(2)}
	k.settle()
	k.exec(0, regexp.MustCompile(`kubectl exec codis-0 -- (codis scale .*)`).FindStringSubmatch(k.manifest)[1])
	const client = "redis-cli -e --no-auth-warning -h $POD_IP -p 19000 -a $CLIENT_PASSWORD "
	k.exec(1, client+"MSET $(seq 200)")
	k.exec(1, "redis-cli -h $POD_IP -p 19000 GET a | grep NOAUTH")
	k.exec(1, client+"CODIS.BACKUP ACCESS 2>&1 | grep NOPERM")

	k.run(0, k.node, k.node.Lifecycle.PreStop.Exec.Command...)
	if running, err := supervisor.Stop(t.Context(), k.volume(0)); running != 0 || err != nil {
		t.Fatalf("after preStop: %d servers were running, %v", running, err)
	}
	if history := k.exec(1, "codis history 200"); !strings.Contains(history, "switchover") {
		t.Fatalf("the pod did not hand over its master:\n%s", history)
	}
	pods[0].Stop(t.Context())
	nodetest.Must(t, os.RemoveAll(k.volume(0)))
	k.start(0)
	k.settle()
	if got := k.exec(0, client+"EXISTS $(seq 200)"); got != "100\n" {
		t.Errorf("after the loss of a volume: got %q", got)
	}

	k.run(3, k.job, k.job.Command...)
	k.exec(2, "codis info | grep '^backup .* ago, .*codis-2'")
	k.exec(2, "codis config set backup-max-age 1ms && codis info | grep 'older than backup-max-age'")
	if _, metrics := nodetest.Get(t, k.localize(2, "http://codis-2"+domain+":39000/metrics")); !regexp.MustCompile(`\ncodis_backup_last_success_timestamp_seconds [1-9]`).MatchString(metrics) {
		t.Error("the metrics do not show the backup")
	}

	// Follow the manual's steps for restoring the backup into a new managed cluster.
	backups, _ := filepath.Glob(k.localize(3, "/backups/codis-*"))
	s := nodetest.NewSite(t, 1)
	s.Run("restore " + backups[0] + " --groups 1 --replicas 0")
	if got := nodetest.Do(t, s.Addrs(), "DBSIZE").Int; got != 100 {
		t.Errorf("after the restore: got %d of 100 keys", got)
	}
}

type container struct {
	Command, Args []string
	Env           []struct {
		Name, Value string
		From        map[string]map[string]string `yaml:"valueFrom"`
	}
	ReadinessProbe struct {
		Exec    struct{ Command []string }
		HTTPGet struct{ Path string } `yaml:"httpGet"`
	} `yaml:"readinessProbe"`
	Lifecycle struct {
		PreStop struct{ Exec struct{ Command []string } } `yaml:"preStop"`
	}
}

// workload is an object of the manifest, or one of its templates.
type workload struct {
	Kind     string
	Metadata struct {
		Name   string
		Labels struct{ App string }
	}
	Spec struct {
		Selector struct {
			MatchExpressions []struct{ Values []string } `yaml:"matchExpressions"`
		}
		Template    *workload
		JobTemplate *workload `yaml:"jobTemplate"`
		Containers  []container
	}
}

// kubelet runs the manifest's containers as processes.
type kubelet struct {
	*testing.T
	dir, manifest    string
	node, guard, job container
	budget           workload
	labels           []string // of the pods of the StatefulSet and the Deployment
	port, serverPort int
	processes        *child.Group
}

func newKubelet(t *testing.T) *kubelet {
	k := &kubelet{T: t, dir: t.TempDir(), manifest: nodetest.PackageFile(t, "kubernetes.yaml"), serverPort: nodetest.FreeServerPorts(t), processes: child.NewGroup()}
	k.port = resptest.FreePort(t, 10000, 20000)
	for documents := yaml.NewDecoder(strings.NewReader(k.manifest)); ; {
		var w workload
		if err := documents.Decode(&w); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		switch w.Kind {
		case "StatefulSet":
			k.node, k.labels = w.Spec.Template.Spec.Containers[0], append(k.labels, w.Spec.Template.Metadata.Labels.App)
		case "Deployment":
			k.guard, k.labels = w.Spec.Template.Spec.Containers[0], append(k.labels, w.Spec.Template.Metadata.Labels.App)
		case "PodDisruptionBudget":
			k.budget = w
		case "CronJob":
			if w.Metadata.Name == "codis-backup" {
				k.job = w.Spec.JobTemplate.Spec.Template.Spec.Containers[0]
			}
		}
	}
	for _, key := range regexp.MustCompile(`--from-literal=([a-z-]+)=`).FindAllStringSubmatch(k.manifest, -1) {
		nodetest.Must(t, os.WriteFile(filepath.Join(k.dir, key[1]), []byte(key[1]+"-value-of-the-test"), 0o600))
	}
	t.Cleanup(func() {
		k.processes.Close(t.Context()) // the context is already canceled, so this kills the processes
		nodetest.Must(t, errors.Join(lab.StopServers(k.volume(0)), lab.StopServers(k.volume(1)), lab.StopServers(k.volume(2)), lab.StopServers(k.volume(3))))
	})
	return k
}

func (k *kubelet) volume(pod int) string { return filepath.Join(k.dir, fmt.Sprint("volume-", pod)) }

// domain follows a pod's name in its DNS name.
const domain = ".codis-nodes.shop.svc"

// localize replaces DNS names, ports and mounts.
func (k *kubelet) localize(pod int, text string) string {
	return strings.NewReplacer(
		"codis-0"+domain, "127.0.0.20", "codis-1"+domain, "127.0.0.21", "codis-2"+domain, "127.0.0.22", "codis-3"+domain, "127.0.0.23",
		"codis:6379", fmt.Sprint("127.0.0.20:", k.port),
		"19000", fmt.Sprint(k.port), "29000", fmt.Sprint(k.port+10000), "39000", fmt.Sprint(k.port+20000),
		"/data", k.volume(pod), "/backups", k.volume(pod), "/secret/", k.dir+"/", "--delay=5s", "--delay=0s",
	).Replace(text)
}

func (k *kubelet) spec(pod int, c container, command []string) child.Spec {
	s := child.Spec{Name: fmt.Sprint("codis-", pod), Path: "env", Log: k.volume(pod) + ".log",
		Env: []string{"PATH=" + filepath.Dir(nodetest.Binary(k)) + ":" + os.Getenv("PATH"), fmt.Sprint("CODIS_SERVER_PORT=", k.serverPort)}}
	fields := map[string]string{"metadata.name": s.Name, "metadata.namespace": "shop", "status.podIP": fmt.Sprint("127.0.0.2", pod)}
	var references []string
	for _, v := range c.Env {
		value := strings.NewReplacer(references...).Replace(v.Value) + fields[v.From["fieldRef"]["fieldPath"]]
		if key := v.From["secretKeyRef"]["key"]; key != "" {
			secret, err := os.ReadFile(filepath.Join(k.dir, key))
			if v.From["secretKeyRef"]["optional"] != "true" {
				nodetest.Must(k, err)
			}
			value = string(secret)
		}
		references = append(references, "$("+v.Name+")", value)
		s.Env = append(s.Env, v.Name+"="+k.localize(pod, value))
	}
	for _, arg := range command {
		s.Args = append(s.Args, k.localize(pod, arg))
	}
	return s
}

func (k *kubelet) start(pod int) *child.Process {
	s := k.spec(pod, k.node, slices.Concat(k.node.Command[2:], k.node.Args)) // without tini
	s.OnEnd = func(p *child.Process) { k.Log(p.Death()) }
	p, err := k.processes.Start(s)
	nodetest.Must(k, err)
	return p
}

// run repeats a command until it succeeds, since a loaded machine can cause an election at any time.
func (k *kubelet) run(pod int, c container, command ...string) (output string) {
	k.Helper()
	s := k.spec(pod, c, command)
	nodetest.WaitFor(k, strings.Join(command, " "), func() error {
		cmd := exec.CommandContext(nodetest.Within(k, 3*nodetest.Timeout), s.Path, s.Args...)
		cmd.Env, cmd.WaitDelay = s.Env, nodetest.Timeout
		out, err := cmd.CombinedOutput()
		if output = string(out); err != nil {
			time.Sleep(200 * time.Millisecond) // each attempt starts processes
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return output
}

func (k *kubelet) exec(pod int, script string) string {
	k.Helper()
	return k.run(pod, k.node, "sh", "-c", script)
}

// settle waits until all pods have reported, and every server is in sync.
func (k *kubelet) settle() (f admin.Fleet) {
	k.Helper()
	nodetest.WaitFor(k, "the cluster to settle", func() error {
		f = admin.Fleet{}
		text := k.exec(0, "sleep 0.2; codis servers --json")
		if err := json.Unmarshal([]byte(text), &f); err != nil {
			return err
		}
		if !f.Settled || len(f.Machines) != 3 || len(nodetest.Attached(f.Machines...)) != 2*f.Groups ||
			slices.ContainsFunc(f.Machines, func(m admin.Machine) bool { return !m.Up || m.Drain != "" }) {
			return errors.New(text)
		}
		return nil
	})
	return f
}

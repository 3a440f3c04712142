package kubernetes

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestResize(t *testing.T) {
	c := newCluster(t)
	c.sh("h codis --wait")
	c.step("grow", func() { c.sh("h codis --set nodes=5,groups=6"); c.settle(5, 6) })
	c.step("refused shrink", func() {
		if out, err := c.try("h codis --set nodes=3,groups=0"); err == nil {
			t.Fatalf("12 servers fit on 3 nodes: %s", out)
		}
		c.settle(5, 6)
	})
	c.step("shrink", func() { c.sh("h codis --set nodes=3,groups=3"); c.settle(3, 3) })
	c.step("grow onto the old volumes", func() { c.sh("h codis --set nodes=5,groups=6"); c.settle(5, 6); c.noRestarts() })
	c.step("shrink with a rolling update", func() { c.sh("h codis --wait --set nodes=3,groups=2,podAnnotations.a=b"); c.settle(3, 2) })
}

// TestManifest starts with the last manifest that was not generated from the chart.
func TestManifest(t *testing.T) {
	c := newCluster(t)
	const small = ` | sed -E 's/image: codis(:.*)?$/image: codis:test/; s/(cpu"?: ?)"1"(, ?"?memory"?: ?"?)2Gi/\1"50m"\264Mi/' | k apply -f - `
	const apply = "cat admin/package/kubernetes.yaml" + small
	c.sh(fmt.Sprintf("k create secret generic codis --from-literal=secret=%s --from-literal=password=%s --from-literal=admin-password=%s", rand.Text(), rand.Text(), rand.Text()))
	c.sh("git show 76d12701:admin/package/kubernetes.yaml" + small)
	c.await(4*time.Minute, "k exec codis-0 -- codis servers | grep -cw up | grep -x 3 && k exec codis-0 -- codis scale --groups 3 --replicas 1")
	c.settle(3, 3)
	c.step("apply the new manifest", func() { c.sh(apply + "; k rollout status statefulset codis --timeout 8m"); c.settle(3, 3) })
	c.sh(apply + "--server-side --force-conflicts")

	// Every address that discovery returns must lead to the same pod from another namespace.
	c.sh("kubectl create namespace $NS-other; kubectl -n $NS-other run client --image codis:test --command -- tini sleep 600; kubectl -n $NS-other wait --for condition=Ready --timeout 2m pod/client")
	var nodes []struct{ ID, Addr string }
	c.must(json.Unmarshal([]byte(c.sh("k exec codis-0 -- codis nodes --json")), &nodes))
	for _, n := range nodes {
		c.sh(fmt.Sprintf(`kubectl -n $NS-other exec client -- getent hosts %s | grep "^$(k get pod %s -o jsonpath={.status.podIP}) "`, strings.TrimSuffix(n.Addr, ":19000"), n.ID))
	}

	grow := func() {
		c.sh("k scale statefulset codis --replicas 4")
		c.await(3*time.Minute, "k exec codis-0 -- codis servers | grep '^codis-3 .*up' && k exec codis-0 -- codis scale")
		c.settle(4, 3)
	}
	c.step("grow, and apply again", func() {
		grow()
		if out, _ := c.try(apply + "--server-side"); !strings.Contains(out, ".spec.replicas") {
			t.Fatalf("apply did not refuse to shrink the cluster: %s", out)
		}
		c.settle(4, 3)
		c.sh("sed 's/replicas: 3/replicas: 4/' admin/package/kubernetes.yaml" + small + "--server-side")
	})
	c.step("remove a stopped node, and grow again", func() {
		leftovers := c.sh("k exec codis-3 -- sh -c 'echo /data/servers/*/appendonlydir'")
		c.sh("k scale statefulset codis --replicas 3; k wait --for delete --timeout 3m pod/codis-3")
		c.await(time.Minute, "k exec codis-0 -- codis node remove codis-3")
		c.settle(3, 3)
		grow()
		c.noRestarts()
		c.sh("k exec codis-3 -- ls " + leftovers)
	})
}

func TestFaults(t *testing.T) {
	c := newCluster(t)
	c.sh("h codis")
	c.settle(3, 3)

	c.sh(`k exec codis-0 -- sh -c '(sleep 0.1 &); sleep 2; ! grep -s "(sleep) Z" /proc/[0-9]*/stat | grep .'`) // orphans are reaped

	c.step("frozen node", func() {
		c.sh(`k exec codis-1 -- sh -c 'kill -STOP $(grep -ls "(codis) . 1 " /proc/[0-9]*/stat | cut -d/ -f3)'`)
		c.await(2*time.Minute, "k get pod codis-1 -o jsonpath={..restartCount} | grep -x 1")
		c.settle(3, 3)
	})

	c.step("rolling update without enough memory", func() {
		const each = `k exec codis-0 -- sh -c 'for i in $(seq 12); do REDISCLI_AUTH=$CLIENT_PASSWORD valkey-cli -e -h $POD_IP -p 19000 %s || exit; done'`
		c.sh(fmt.Sprintf(each, "SETRANGE big$i 40000000 x"))
		before := c.sh("k get pods codis-0 codis-1 -o jsonpath={.items[*].metadata.uid}")
		c.sh("h codis --set resources.limits.memory=150Mi")
		c.await(2*time.Minute, "k get pod codis-2 -o jsonpath={.spec..limits.memory} | grep 150Mi")
		time.Sleep(75 * time.Second) // well over minReadySeconds
		c.sh("k get pod codis-2 -o jsonpath={.status.containerStatuses[0].ready} | grep -x false")
		c.sh("k logs codis-2 | grep 'it exited (signal: killed)'")
		if after := c.sh("k get pods codis-0 codis-1 -o jsonpath={.items[*].metadata.uid}{..deletionTimestamp}"); after != before {
			t.Fatal("the update continued")
		}
		c.sh("helm -n $NS rollback codis --timeout 8m")
		c.settle(3, 3)
		c.sh(fmt.Sprintf(each, "DEL big$i"))
	})

	for _, last := range []string{"0", "4"} { // a pod that starts to stop late loses the quorum in its drain
		c.step("stop all pods, the last after "+last+" s", func() {
			start := time.Now()
			c.sh("k scale statefulset codis --replicas 1; sleep " + last + "; k scale statefulset codis --replicas 0; k wait --for delete --timeout 70s pod -l app=codis")
			t.Logf("all pods stopped in %s", time.Since(start).Round(time.Second))
			c.sh("k scale statefulset codis --replicas 3")
			c.settle(3, 3)
		})
	}
}

// TestRecovery follows the guide's steps for a permanent quorum loss, a rewind and a restore.
func TestRecovery(t *testing.T) {
	c := newCluster(t)
	c.sh("h codis")
	c.step("recover", func() {
		c.sh("k create configmap codis-maintenance --from-literal=codis-{0,1,2}=; k delete pods -l app=codis")
		c.await(2*time.Minute, "for i in 0 1 2; do k exec codis-$i -- true; done")
		c.sh("for i in 1 2; do k exec codis-$i -- truncate -s 100 /data/raft.db; done")
		c.sh("k exec codis-0 -- codis recover --dir /data --yes; for i in 1 2; do k exec codis-$i -- codis node reset --yes; done")
		c.sh("k delete configmap codis-maintenance; k delete pods -l app=codis")
		c.settle(3, 3)
	})

	c.sh("k create job backup --from=cronjob/codis-backup")
	c.finish("backup")
	backup := "/backups/" + strings.Fields(c.job("codis", "list", "ls /backups"))[0]
	const flush = "k exec codis-0 -- sh -c 'REDISCLI_AUTH=$CLIENT_PASSWORD valkey-cli -e -h $POD_IP -p 19000 DEL $(seq -f load:0:0:%g 0 99)' | grep -x 100"
	to := time.Now().Unix()
	time.Sleep(3 * time.Second) // the journal's precision is 2 seconds
	c.sh(flush)
	c.sh(fmt.Sprint("k exec codis-0 -- codis rewind --yes --to ", to))
	c.check("codis")
	c.sh(flush)
	c.job("codis", "rewind", "codis rewind --yes --from "+backup)
	c.check("codis")

	const uninstall = "helm -n $NS uninstall codis; k wait --for delete --timeout 2m pod -l app=codis; "
	c.sh(uninstall + "h codis")
	c.check("codis")

	c.sh(uninstall + "h new --set groups=0,backup.existingClaim=codis-backups")
	c.job("new", "restore", "codis restore "+backup+" --groups 2")
	c.sh("h new --set groups=2")
	c.check("new")
}

// TestOptions enables TLS, an existing Secret and the monitoring objects. The network plugin here does not enforce the NetworkPolicy.
func TestOptions(t *testing.T) {
	c := newCluster(t)
	dir, longest := t.TempDir(), strings.Repeat("n", 52)
	c.sh("cd " + dir + `
new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
$new -subj /CN=ca -keyout ca.key -out ca.crt
$new -subj /CN=codis -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:codis.$NS.svc,DNS:` + longest + `.$NS.svc -addext basicConstraints=CA:FALSE
k create secret generic tls --from-file=ca.crt --from-file=tls.crt --from-file=tls.key
k create secret generic mine --from-literal=secret=$(openssl rand -hex 24) --from-literal=password=for-clients --from-literal=admin-password=for-admins
for kind in PodMonitor PrometheusRule; do kubectl apply -f - <<<"{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: ${kind,,}s.monitoring.coreos.com},
  spec: {group: monitoring.coreos.com, scope: Namespaced, names: {kind: $kind, plural: ${kind,,}s},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}"; done
kubectl wait --for condition=Established crd --all`)
	c.sh("h codis --wait --set tls.secretName=tls,existingSecret=mine,podMonitor.enabled=true,prometheusRule.enabled=true,networkPolicy.enabled=true")
	const client = "k exec deploy/codis-guard -- valkey-cli -e --no-auth-warning -h codis -a for-clients "
	c.await(time.Minute, client+"--tls --cacert /tls/ca.crt SET a b")
	c.sh("! " + client + "PING")
	c.sh("k exec codis-0 -- sh -c 'grep ^tls-port /data/servers/*/redis.conf'")
	c.sh("k create job backup --from=cronjob/codis-backup")
	c.finish("backup")
	c.sh("k get prometheusrule codis -o jsonpath={.spec} >" + dir + "/rules; promtool check rules " + dir + "/rules")

	// Scrape with the PodMonitor's rules, as the Prometheus Operator would. A new pod must not count as another node.
	rules := strings.NewReplacer("targetLabel", "target_label", "sourceLabels", "source_labels").Replace(c.sh("k get podmonitor codis -o jsonpath={..relabelings}"))
	c.must(os.WriteFile(filepath.Join(dir, "config"), fmt.Appendf(nil, `scrape_configs: [{job_name: pods, scrape_interval: 2s, scheme: https,
  tls_config: {ca_file: ca.crt, server_name: codis.%s.svc}, file_sd_configs: [{files: [pods.yml]}], relabel_configs: %s}]`, c.namespace, rules), 0o600))
	discover := `k get pods -l app=codis -o go-template='{{range .items}}- {targets: ["{{.status.podIP}}:39000"], labels: {__meta_kubernetes_pod_name: {{.metadata.name}} }}{{"\n"}}{{end}}' >` + dir + "/pods.yml"
	c.sh(discover)
	prometheus := exec.CommandContext(t.Context(), "prometheus", "--config.file", dir+"/config", "--storage.tsdb.path", dir+"/data", "--web.listen-address", "127.0.0.1:9090")
	c.must(prometheus.Start())
	t.Cleanup(func() { _ = prometheus.Wait() })
	const query = "promtool query instant http://127.0.0.1:9090 '%s' | grep '=> %d @'"
	c.await(time.Minute, fmt.Sprintf(query, "count(go_goroutines)", 3))
	c.sh("k delete pod codis-2")
	c.settle(3, 3)
	c.sh(discover)
	c.await(time.Minute, fmt.Sprintf(query, "count(changes(process_start_time_seconds[1h]) > 0)", 1))
	c.sh(fmt.Sprintf(query, "count(last_over_time(codis_build_info[1h]))", 3))
	c.sh(client + "--tls --cacert /tls/ca.crt GET a | grep -x b")
	c.sh("! k get secret codis")

	// Restore over TLS, into a release with the longest name that the chart keeps.
	c.sh("helm -n $NS uninstall codis; h " + longest + " --set tls.secretName=tls,existingSecret=mine,groups=0,backup.existingClaim=codis-backups")
	c.job(c.sh("k get cronjobs -o name | grep -oP '(?<=/).*(?=-run$)'"), "restore", "codis restore /backups/codis-*")
	c.sh("k exec " + longest + "-0 -- valkey-cli -e --no-auth-warning -h " + longest + " -a for-clients --tls --cacert /tls/ca.crt GET a | grep -x b")
}

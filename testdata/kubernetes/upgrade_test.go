package kubernetes

import (
	"strings"
	"testing"
	"time"
)

// oldChart prints an archive of chart 0.1.0, with the target of its link alerts.yaml.
const oldChart = "git archive d6c327a admin/package/chart admin/alerts"

// parentChart creates a chart that depends on the current one.
// It returns the chart's directory, and a command that installs or upgrades it as the release codis.
func (c *cluster) parentChart() (dir, upgrade string) {
	c.Helper()
	dir = c.TempDir()
	c.sh("mkdir " + dir + "/{charts,templates}; cp -rL admin/package/chart " + dir + "/charts/codis; cd " + dir + `
echo '{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: codis, version: "*", condition: codis.enabled}]}' >Chart.yaml
echo 'codis: {image: "codis:test", resources: {requests: {cpu: 50m, memory: 64Mi}}}' >values.yaml`)
	return dir, "helm -n $NS upgrade --install codis " + dir + " --wait --timeout 8m "
}

// inPlace runs a script under load, and checks that it has not replaced or added a StatefulSet, Service or volume, or changed the Secret.
func (c *cluster) inPlace(name, script string) {
	c.Helper()
	const identity = "k get statefulsets,services,pvc -o custom-columns=:.metadata.name,:.metadata.uid; k get secret codis -o jsonpath={.metadata.uid}{.data}"
	before := c.sh(identity)
	c.step(name, func() { c.sh(script); c.settle(3, 3) })
	if after := c.sh(identity); after != before {
		c.Fatalf("%s: got\n%s\nwant\n%s", name, after, before)
	}
}

func TestOldReleaseUpgradesInPlace(t *testing.T) {
	c := newCluster(t)
	old := t.TempDir()
	c.sh(oldChart + " | tar -xC " + old + "; cd " + old + "; h codis --wait --set backup.keep=null")
	c.inPlace("upgrade", "h codis --wait --set backup.schedule=null,zoneSpread=null")
	c.sh("k create job backup --from=cronjob/codis-backup")
	c.finish("backup")
	c.inPlace("roll back", "helm -n $NS rollback codis --wait")
}

func TestOldDependencyUpgradesInPlace(t *testing.T) {
	c := newCluster(t)
	old := t.TempDir()
	dir, install := c.parentChart()
	c.sh(oldChart + " | tar -xC " + old + "; cd " + dir + "/charts; rm -r codis; cp -rL " + old + "/admin/package/chart codis; " + install)
	_, upgrade := c.parentChart()
	c.inPlace("upgrade", upgrade+"--reuse-values")
	c.inPlace("upgrade again, and replace the pods", upgrade+"--set codis.enabled=true,codis.podAnnotations.a=b")

	c.sh("helm -n $NS uninstall codis; k wait --for delete --timeout 2m pod -l app=codis")
	if out, err := c.try(upgrade); err == nil || !strings.Contains(out, "set codis.fullnameOverride to codis to use it") {
		t.Fatalf("the installation ignored the old volumes: %s", out)
	}
	c.sh(upgrade + "--set codis.fullnameOverride=codis")
	c.check("codis")
}

func TestParentEnablesDependency(t *testing.T) {
	c := newCluster(t)
	dir, upgrade := c.parentChart()
	c.sh("cd " + dir + `/templates
k create service clusterip codis --tcp 80 --dry-run=client -o yaml >service.yaml
echo '{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: codis}}, spec: {containers: [{name: web, image: "localhost/pause:1", ports: [{name: redis, containerPort: 80}],
  securityContext: {runAsNonRoot: true, runAsUser: 1, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}}]}}' | k create --dry-run=client -o yaml -f - >pod.yaml`)
	c.sh(upgrade + "--set codis.enabled=false")
	c.sh(upgrade + "--set codis.enabled=true")
	for service, pods := range map[string]string{"codis": "web", "codis-codis": "codis-codis-0 codis-codis-1 codis-codis-2"} {
		c.await(time.Minute, "k get endpointslices -l kubernetes.io/service-name="+service+" -o jsonpath={..targetRef.name} | xargs -n 1 | sort | xargs | grep -x '"+pods+"'")
	}
	c.sh("k exec codis-codis-0 -- sh -c 'REDISCLI_AUTH=$CLIENT_PASSWORD valkey-cli -e -h codis-codis SET a b'")
}

#!/usr/bin/env bash
# Lints the Helm chart, and checks that kubernetes.yaml is what it renders. With --update, rewrites that file below its header.
set -euo pipefail
cd "$(dirname "$0")/../.."

PATH=$PATH:$PWD/bin/helm/bin
command -v helm >/dev/null || micromamba create -qy -p "$PWD/bin/helm" --no-deps --override-channels -c conda-forge kubernetes-helm=4.2
cd admin/package

# Helm reports at each call that the chart's alerts.yaml and defaults.yaml are links.
helm() { command helm "$@" 2> >(grep -v 'symbolic link' >&2); }
options=tls.secretName=tls,podMonitor.enabled=true,prometheusRule.enabled=true,networkPolicy.enabled=true,backup.to=s3://bucket,backup.secretName=s3,serviceAccountName=codis
helm lint --quiet --strict --kube-version 1.28.0 chart
helm lint --quiet --strict --kube-version 1.28.0 chart --set $options
for invalid in nodes=2 groups=5 replicas=3 node=5 storage.size=10GB backup.size=10gi backup.every=daily; do
	if command helm template codis chart --kube-version 1.28.0 --set $invalid &>/dev/null; then echo "the chart accepts $invalid" && exit 1; fi
done

fail() { echo "$*" >&2 && exit 1; }
render() { helm template --kube-version 1.28.0 "$@"; }
# expect LINE ARGUMENTS... checks that the rendered chart has this line, apart from its indentation.
expect() { render "${@:2}" | sed 's/^ *//' | grep -xF -- "$1" >/dev/null || fail "helm template ${*:2}: no line '$1'"; }

version=$(sed -n 's/^version: //p' chart/Chart.yaml)
expect "image: registry:5000/codis:$version" codis chart --set image=registry:5000/codis
for image in codis:latest codis@sha256:0123; do expect "image: $image" codis chart --set image=$image; done

for volume in storage backup; do expect 'storageClassName: ""' codis chart --set $volume.className=-; done

parent=$(mktemp -d)
trap 'rm -rf "$parent"' EXIT
mkdir "$parent/charts"
cp -rL chart "$parent/charts/codis"
cat >"$parent/Chart.yaml" <<E
{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: codis, version: "*", condition: codis.enabled},
  {name: codis, version: "*", alias: Job_queue, condition: Job_queue.enabled}]}
E

# refuse MESSAGE ARGUMENTS... checks that rendering fails with this message.
refuse() {
	local out
	if out=$(render "${@:2}" 2>&1) || [[ $out != *"$1"* ]]; then fail "helm template ${*:2}: no error about '$1'"; fi
}

# A blank value is the same as an omitted one, except that the image and the size of the cluster are required.
required='image|nodes|serversPerNode|groups|replicas'
for key in ${required//|/ }; do refuse "$key" codis chart --set "$key=null"; done
sections=$(sed -nE 's/^(\w+):.*/\1/p' chart/values.yaml | grep -vxE "$required|resources")
fields=$(awk -F '[ :]+' '/^[a-z]/ {section = $1} /^  [a-z]/ && section != "resources" {print section "." $2}' chart/values.yaml)
render_all() { render codis chart --set "$1" && render codis "$parent/reused" --set "$1" && render shop "$parent" --set "codis.${1//,/,codis.}"; }
# check_blank KEYS SETTINGS leaves all KEYS blank that are not in SETTINGS.
check_blank() {
	local blank="${1//$'\n'/=null,}=null,$2" want got
	want=$(render_all "$2")
	got=$(render_all "$blank")
	diff -I '^data:' <(echo "$want") <(echo "$got") || fail "blank values do not get their defaults" # data has the random passwords
}
# Helm passes a null to the chart if it has no default to remove, as after --reuse-values.
cp -rL chart "$parent/reused"
grep -E "^($required):" chart/values.yaml >"$parent/reused/values.yaml"
check_blank "$sections" nodes=3
check_blank "$fields" nodes=3
check_blank "$fields" $options
render codis chart --set enabled=null,global=null >/dev/null

# A security context replaces the default in every pod, and an empty one is omitted.
out=$(render codis chart --set-json 'podSecurityContext={},securityContext={}' &&
	render shop "$parent" --set-json 'codis.podSecurityContext={},codis.securityContext={},Job_queue.enabled=false')
! grep -E 'securityContext|65532' <<<"$out" || fail "an empty security context is not omitted"
expect 'securityContext: {"runAsUser":1000}' codis chart --set podSecurityContext.runAsUser=1000
expect 'securityContext: {"readOnlyRootFilesystem":false}' codis chart --set securityContext.readOnlyRootFilesystem=false

# A dependency has its own names and labels.
expect 'selector: {app: shop-codis}' shop "$parent" --set codis.enabled=true,global.team=web
expect 'selector: {app: shop}' shop "$parent" --set codis.fullnameOverride=shop
refuse 'both use the name' shop "$parent" --set Job_queue.fullnameOverride=shop-codis
out=$(render shop "$parent" --set codis.enabled=false,Job_queue.enabled=false)
[ -z "$out" ] || fail "a disabled dependency has objects"
out=$(render shop "$parent" --set "codis.${options//,/,codis.}")
! grep -P '\bshop\b(?!-codis|-job-queue)' <<<"$out" || fail "a dependency uses its parent's name"

# Names are valid, and differ between releases. Names that were valid in chart 0.1.0 are unchanged.
long=$(printf 'a%.0s' {1..52})
expect "serviceName: $long-nodes" "$long" chart
expect "name: ${long:0:45}-backup" "${long:0:45}" chart
for release in "${long:0:46}" "$long" "${long}1" "${long}2" 1st a.b a-b; do
	render "$release" chart && render "$release" "$parent" || exit
done | awk '/^kind:/ {kind = $2; limit = kind ~ /CronJob|StatefulSet/ ? 52 : 63}
	/^  name:/ && ($2 !~ /^[a-z][-a-z0-9]*[a-z0-9]$/ || length($2) > limit || seen[kind, $2]++) {print kind, $2; bad = 1}
	END {exit bad}' || fail "these names are invalid or not unique"
out=$(render off chart --set $options --set-string tls.secretName=off,storage.className=off,backup.existingClaim=off)
! grep -E '(: |\[)off([],}]|$)' <<<"$out" || fail "YAML reads these names as booleans"

manifest=$(sed '/^[^#]/,$d' kubernetes.yaml && render codis chart --no-hooks --is-upgrade --set existingSecret=codis)
if [ "${1:-}" = --update ]; then
	printf '%s\n' "$manifest" >kubernetes.yaml
elif ! diff -u kubernetes.yaml - <<<"$manifest"; then
	echo "admin/package/kubernetes.yaml is outdated: run .ci/lint/chart.sh --update"
	exit 1
fi

#!/usr/bin/env bash
# Lints the Helm chart, and checks that kubernetes.yaml is what it renders. With --update, rewrites that file below its header.
set -euo pipefail
cd "$(dirname "$0")/../.."

PATH=$PATH:$PWD/bin/helm/bin
command -v helm >/dev/null || micromamba create -qy -p "$PWD/bin/helm" --no-deps --override-channels -c conda-forge kubernetes-helm=4.2
cd admin/package

# Helm reports at each call that the chart's alerts.yaml is a link.
helm() { command helm "$@" 2> >(grep -v 'symbolic link' >&2); }
options=tls.secretName=tls,podMonitor.enabled=true,prometheusRule.enabled=true,networkPolicy.enabled=true,backup.to=s3://bucket,backup.secretName=s3,serviceAccountName=codis
helm lint --quiet --strict --kube-version 1.28.0 chart
helm lint --quiet --strict --kube-version 1.28.0 chart --set $options
for invalid in nodes=2 groups=5 replicas=3 node=5; do
	if command helm template codis chart --kube-version 1.28.0 --set $invalid &>/dev/null; then echo "the chart accepts $invalid" && exit 1; fi
done

fail() { echo "$*" >&2 && exit 1; }
render() { helm template --kube-version 1.28.0 "$@"; }
# expect LINE ARGUMENTS... checks that the rendered chart has this line, apart from its indentation.
expect() { render "${@:2}" | sed 's/^ *//' | grep -xF -- "$1" >/dev/null || fail "helm template ${*:2}: no line '$1'"; }

version=$(sed -n 's/^version: //p' chart/Chart.yaml)
expect "image: registry:5000/codis:$version" codis chart --set image=registry:5000/codis
for image in codis:latest codis@sha256:0123; do expect "image: $image" codis chart --set image=$image; done

manifest=$(sed '/^[^#]/,$d' kubernetes.yaml && render codis chart --no-hooks --is-upgrade --set existingSecret=codis)
if [ "${1:-}" = --update ]; then
	printf '%s\n' "$manifest" >kubernetes.yaml
elif ! diff -u kubernetes.yaml - <<<"$manifest"; then
	echo "admin/package/kubernetes.yaml is outdated: run .ci/lint/chart.sh --update"
	exit 1
fi

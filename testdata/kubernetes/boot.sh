#!/usr/bin/env bash
# PID 1 of the test cluster's namespaces. Only cluster.sh runs it.
set -euo pipefail
[ $$ = 1 ] || { echo "run cluster.sh instead" >&2 && exit 2; }
cd "$KUBE_DIR/state"
export PATH=$KUBE_DIR/env/bin:$PWD/sbin:$KUBE_DIR/root/usr/bin:$KUBE_DIR/root/usr/sbin:$PATH KUBECONFIG=$PWD/kubeconfig
hostname codis-kube

# Drop this namespace's copies of unrelated mounts, which would otherwise stay busy.
awk '$5 ~ "^/tmp/|^/run/netns$" {print $5}' /proc/self/mountinfo | while read -r m; do [[ $KUBE_DIR == "$m"/* ]] || umount -l "$m" || true; done
mount --bind varlib /var/lib
mount --bind varlog /var/log
for dir in /run /opt /usr/libexec; do mount -t tmpfs none $dir; done

# /sys is read-only, and shows only the cluster's own cgroups.
umount -l /sys
mount -t sysfs -o ro none /sys
mount -t tmpfs none /sys/fs/cgroup
for c in $CONTROLLERS; do
	mkdir "/sys/fs/cgroup/$c"
	case $c in
	unified) mount -t cgroup2 none "/sys/fs/cgroup/$c" ;;
	systemd) mount -t cgroup -o none,name=systemd none "/sys/fs/cgroup/$c" ;;
	*) mount -t cgroup -o "$c" none "/sys/fs/cgroup/$c" ;;
	esac
done

# /proc/sys is read-only, except for this network namespace. The kubelet reads the values that it requires from plain files.
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
	file=$(mktemp -p /run)
	echo "${setting#*=}" >"$file"
	mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /

ip link set lo up
ip link add kube0 type bridge
ip addr add 10.66.0.1/24 dev kube0
ip link set kube0 up
ip route add default dev kube0
echo 1 >/proc/sys/net/ipv4/ip_forward
libraries=$KUBE_DIR/root/usr/lib/$(uname -m)-linux-gnu
for tool in ip{,6}tables{,-save,-restore}; do
	printf '#!/bin/sh\nXTABLES_LIBDIR=%s/xtables LD_LIBRARY_PATH=%s exec xtables-legacy-multi %s "$@"\n' "$libraries" "$libraries" "$tool" >"sbin/$tool"
	chmod +x "sbin/$tool"
done

openssl genrsa -out sa.key 2048
openssl rand -hex 16 >token
echo "$(cat token),admin,1,system:masters" >tokens.csv
: >resolv.conf
cat >kubeconfig <<E
{apiVersion: v1, kind: Config, current-context: c, clusters: [{name: c, cluster: {server: "https://10.66.0.1:6443", certificate-authority: $PWD/pki/apiserver.crt}}], users: [{name: u, user: {token: "$(cat token)"}}], contexts: [{name: c, context: {cluster: c, user: u}}]}
E
cat >cni/10.conflist <<E
{"cniVersion":"0.4.0","name":"kube","plugins":[{"type":"ptp","ipam":{"type":"host-local","subnet":"10.67.0.0/22","routes":[{"dst":"0.0.0.0/0"}]}}]}
E
cat >containerd.toml <<E
version = 2
root = "/var/lib/containerd"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  restrict_oom_score_adj = true
  disable_apparmor = true
  disable_hugetlb_controller = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "$KUBE_DIR/root/usr/lib/cni"
  conf_dir = "$PWD/cni"
E
cat >kubelet.yaml <<E
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
failCgroupV1: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: 20000
clusterDNS: [10.66.0.1]
clusterDomain: cluster.local
resolvConf: $PWD/resolv.conf
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: "0%", nodefs.available: "0%", imagefs.available: "0%"}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
E
cat >Corefile <<E
cluster.local:53 {
  bind 10.66.0.1
  kubernetes cluster.local {
    kubeconfig $PWD/kubeconfig c
    pods insecure
    ttl 30
  }
  cache 30
}
.:53 {
  bind 10.66.0.1
  template ANY ANY {
    rcode NXDOMAIN
  }
}
E

run() { "$@" >>"log/$1.log" 2>&1 & }
retry() {
	for _ in $(seq 120); do
		if "$@"; then return; fi
		sleep 1
	done
	return 1
}
run etcd --data-dir etcd --unsafe-no-fsync
run containerd -c containerd.toml
run kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir pki --advertise-address 10.66.0.1 --token-auth-file tokens.csv \
	--authorization-mode RBAC --service-account-key-file sa.key --service-account-signing-key-file sa.key \
	--service-account-issuer https://kubernetes.default.svc --service-cluster-ip-range 10.68.0.0/24 --kubelet-preferred-address-types InternalIP
for image in pause codis; do retry ctr -n k8s.io images import "$KUBE_DIR/$image.tar"; done
retry kubectl get --raw /readyz
run kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --service-account-private-key-file sa.key --root-ca-file pki/apiserver.crt
run kube-scheduler --kubeconfig kubeconfig --leader-elect=false
run kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip 10.66.0.1
run kube-proxy --kubeconfig kubeconfig --proxy-mode iptables --cluster-cidr 10.67.0.0/22 --conntrack-max-per-core 0 \
	--conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0
run coredns -conf Corefile

{
	echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer,
  metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}'
	for i in $(seq 80); do # volumes are not reused, and a test takes up to seven
		install -d -m 700 "pv/$i/lost+found"
		echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: pv-$i}, spec: {storageClassName: local, capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce],
  local: {path: $PWD/pv/$i}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
	done
} | kubectl create -f -
retry kubectl wait --for condition=Ready node/codis-kube --timeout 1s
touch booted
wait

#!/usr/bin/env bash
# A one-node Kubernetes for tests. It needs root, Debian, micromamba and cgroup v1, and keeps its files in bin/kube.
# It runs in its own namespaces, without a link to the outside and with read-only kernel settings.
#
#   cluster.sh test PROGRAM...   builds the image, boots, runs a program inside, and shuts down
#   cluster.sh up | down         boots an empty cluster with the image of bin/codis, or shuts it down
#   cluster.sh in PROGRAM...     runs a program inside, such as kubectl or helm
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd -P)
export REPO=${here%/testdata/kubernetes}
export KUBE_DIR=$REPO/bin/kube
state=$KUBE_DIR/state
controllers="cpu cpuacct cpuset memory devices freezer blkio pids systemd unified"

# The Debian packages are only unpacked, so that no daemon starts.
download() {
	mkdir -p "$KUBE_DIR"
	cd "$KUBE_DIR"
	[ -x env/bin/kubelet ] || micromamba create -qy -p "$KUBE_DIR/env" --override-channels -c conda-forge \
		kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2 etcd coredns
	[ ! -d root ] || return 0
	apt-get download containerd runc containernetworking-plugins iptables libip4tc2 libip6tc2 libxtables12 libnetfilter-conntrack3 \
		libnfnetlink0 conntrack debootstrap buildah golang-github-containers-common libgpgme11 libsubid4
	for deb in *.deb; do dpkg -x "$deb" root.new; done
	mv root.new root
}

# init_pid prints PID 1 of the cluster's namespace, and fails if the cluster is down.
init_pid() {
	local outer
	outer=$(cat "$state/outer.pid" 2>/dev/null) && grep -qsF "$here/boot.sh" "/proc/$outer/cmdline" && pgrep -P "$outer"
}

# cgroup prints the cluster's cgroup for a controller. It is below the caller's cgroup, so that the caller's limits still apply.
cgroup() {
	local name=${1#unified}
	echo "/sys/fs/cgroup/$1$(sed -nE "s/^[0-9]+:([^:]*[,=])?$name(,[^:]*)?://p" "$state/cgroups")/codis-kube"
}

inside() {
	nsenter -t "$(init_pid)" -n -m -p -u -i --wdns="$REPO" env -i KUBE_DIR="$KUBE_DIR" HOME="$state" KUBECONFIG="$state/kubeconfig" \
		CODIS_TEST_SERVERS="${CODIS_TEST_SERVERS:-$REPO/bin/servers}" PATH="$KUBE_DIR/env/bin:$state/sbin:$KUBE_DIR/root/usr/bin:$KUBE_DIR/root/usr/sbin:$PATH" "$@"
}

up() {
	[ -d /sys/fs/cgroup/memory ] || { echo "the test cluster needs cgroup v1" >&2 && exit 1; }
	if init_pid >/dev/null; then echo "the test cluster is running; stop it with $0 down" >&2 && exit 1; fi
	download
	unshare -m "$here/image.sh"
	rm -rf "$state"
	mkdir -p "$state"/{log,varlib,varlog,cni,pv,sbin}
	cat /proc/self/cgroup >"$state/cgroups"
	(
		for c in $controllers; do mkdir -p "$(cgroup "$c")"; done
		for f in cpus mems; do cat "$(cgroup cpuset)/../cpuset.$f" >"$(cgroup cpuset)/cpuset.$f"; done
		echo 8G >"$(cgroup memory)/memory.limit_in_bytes"
		echo 4096 >"$(cgroup cpu)/cpu.shares"
		for c in $controllers; do echo $BASHPID >"$(cgroup "$c")/cgroup.procs"; done
		echo $BASHPID >"$state/outer.pid"
		exec env -i PATH="$PATH" HOME="$state" KUBE_DIR="$KUBE_DIR" CONTROLLERS="$controllers" \
			setsid unshare -n -m -p -u -i -C -f --kill-child --mount-proc --propagation private "$here/boot.sh"
	) </dev/null >"$state/log/boot.log" 2>&1 &
	for _ in $(seq 300); do
		[ ! -e "$state/booted" ] || return 0
		kill -0 $! 2>/dev/null || break
		sleep 1
	done
	cat "$state/log/boot.log" >&2
	echo "the test cluster did not boot; see $state/log" >&2
	down
	exit 1
}

down() {
	local pid
	[ -e "$state/cgroups" ] || return 0
	if pid=$(init_pid); then kill -9 "$pid"; fi # this ends every process in the namespace
	for _ in $(seq 30); do
		init_pid >/dev/null || break
		sleep 1
	done
	for c in $controllers; do
		[ ! -d "$(cgroup "$c")" ] || find "$(cgroup "$c")" -depth -type d -exec rmdir {} +
	done
}

case ${1:-} in
up | down) "$1" ;;
in) inside "${@:2}" ;;
test)
	up
	trap down EXIT
	inside "${@:2}"
	;;
*) sed -n '2,7s/^# \?//p' "$0" >&2 && exit 2 ;;
esac

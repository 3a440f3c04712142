#!/bin/sh
# guide.sh ROOT follows the setup guide on three machines: copies of the Debian system in ROOT, each booted under systemd-nspawn and
# connected only to the others. test.sh prepares ROOT, with /codis.deb and /setup.md.
# Inside a machine, the unit guide-test.service runs this script. The machines coordinate through files in /shared.
set -eu

case $1 in
inside) ;;
network)
	root=$2
	mount -t tmpfs codis /run # for the names of the namespaces
	ip link add switch type bridge
	ip link set switch up
	for n in 1 2 3; do
		ip netns add "m$n"
		ip link add "port$n" type veth peer name eth0 netns "m$n"
		ip link set "port$n" master switch up
		ip -netns "m$n" address add "10.0.0.$n/24" dev eth0
		ip -netns "m$n" link set eth0 up
		ip -netns "m$n" link set lo up
		timeout --kill-after 30 600 systemd-nspawn --quiet --boot --directory "$root$n" --machine "machine$n" --bind "$root-shared:/shared" \
			--network-namespace-path "/run/netns/m$n" --register=no --keep-unit --console=passive --link-journal=no \
			</dev/null >"$root-shared/console$n.log" 2>&1 &
		until [ -e "$root-shared/booted$n" ] || ! kill -0 $! 2>/dev/null; do sleep 0.2; done
	done
	wait
	exit
	;;
*)
	root=$1
	mkdir "$root-shared"
	cp "$0" "$root/guide.sh"
	cat >"$root/etc/systemd/system/guide-test.service" <<-EOF
		[Unit]
		After=multi-user.target
		FailureAction=poweroff-force
		SuccessAction=poweroff
		[Service]
		ExecStart=/bin/sh /guide.sh inside
		StandardOutput=append:/shared/test.log
		[Install]
		WantedBy=multi-user.target
	EOF
	systemctl --quiet --root "$root" enable guide-test.service
	systemctl --quiet --root "$root" mask redis-server.service console-getty.service
	for n in 1 2 3; do
		cp -a "$root" "$root$n"
		echo "machine$n.example.com" >"$root$n/etc/hostname"
	done
	unshare --net --mount sh "$0" network "$root"
	cat "$root-shared/test.log" || cat "$root-shared"/console*.log
	[ -e "$root-shared/passed" ] || { echo "FAILED: the setup guide" && exit 1; }
	exit
	;;
esac

n=$(tr -dc 0-9 </etc/hostname)
trap 'test $? = 0 || { touch /shared/failed; journalctl --no-pager --lines 20 --unit "codis*"; }' EXIT
fail() {
	echo "FAILED on machine $n: $*"
	exit 1
}
# await FILE waits until another machine has created a file.
await() {
	until [ -e "/shared/$1" ]; do
		[ ! -e /shared/failed ] || exit 1
		sleep 0.2
	done
}
# step N runs the guide's Nth shell block.
step() {
	awk -v want="$1" '/^```/ { inside = !inside && $0 == "```sh" && ++seen == want; next } inside' /setup.md |
		sed "s/TOKEN/$(sed -n 's/^  codis join //p' /shared/init 2>/dev/null)/" | sh -eu
}

dpkg --install /codis.deb >/dev/null
touch "/shared/booted$n"
if [ "$n" != 1 ]; then
	await init
	if [ "$n" = 2 ]; then
		step 2 >/dev/null
		step 2 >/dev/null || fail "a second codis join"
	else # a first attempt that fails, and another directory
		token=$(sed -n 's/^  codis join //p' /shared/init)
		if codis join "$token" --tls-cert-file /missing --tls-key-file /missing 2>/dev/null; then fail "a missing certificate is accepted"; fi
		if codis join "$token" --log-file /usr/codis.log 2>/error; then fail "a node that cannot start is reported as ready"; fi
		grep -q 'read-only' /error || fail "the error lacks the cause: $(cat /error)"
		codis join "$token" --dir /srv/codis >/dev/null
	fi
	systemctl --quiet is-enabled codis || fail "the node does not start at boot"
	touch "/shared/joined$n"
	await passed
	exit
fi

step 1 >/init
cp /init /shared/new
mv /shared/new /shared/init
await joined2
await joined3
step 3 >/dev/null
[ "$(step 4 | xargs)" = "OK hello" ] || fail "the last step"
[ "$(codis nodes --json | grep -c '"id": "machine[123]"')" = 3 ] || fail "the nodes are not named after their hosts"
modes=$(stat -c '%U:%G %a' /etc/codis/codis.conf /etc/codis/admin-password /var/lib/codis /var/lib/codis/secret | xargs)
[ "$modes" = "root:codis 640 root:codis 640 codis:codis 700 codis:codis 600" ] || fail "owners and modes: $modes"
REDISCLI_AUTH=$(sed -n 's/^password //p' /etc/codis/codis.conf) redis-cli -h 10.0.0.3 -p 19000 CODIS.CONFIG SET timeout 1h | grep -q NOPERM ||
	fail "the client password can change the cluster"
if setpriv --reuid nobody --regid nogroup --clear-groups codis config set timeout 1h --addr 10.0.0.1:19000 2>/dev/null; then fail "any user can change the cluster"; fi
before=$(cat /etc/codis/* /var/lib/codis/secret | cksum)
codis init >/dev/null
[ "$(cat /etc/codis/* /var/lib/codis/secret | cksum)" = "$before" ] || fail "a second codis init has changed a file"
timeout 60 sh -c 'until codis backups | grep -q " yes"; do sleep 1; done' || fail "no backup was taken"
echo "ok: the setup guide on three machines"
touch /shared/passed

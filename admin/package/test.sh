#!/bin/sh
# test.sh makes the packages from a clone, so of what is committed, and tries them on a Debian system in
# a folder, with processes and a loopback interface of its own: install, run, upgrade from the released
# commit under load, remove, purge. Needs root, debootstrap, and the history of the repository. No
# systemd runs there: the script does what the unit says. guide.sh and boot.sh then test under systemd.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
if [ "${1:-}" != inside ]; then
	system="$here/../../bin/debian"
	packages=systemd,systemd-sysv,dbus,procps,man-db,redis-server,rpm
	if ! grep -qsxF $packages "$system/done"; then
		rm -rf "$system"
		debootstrap --variant=minbase --include=$packages bookworm "$system" >&2
		echo $packages >"$system/done"
	fi
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	git clone -q "file://$(git -C "$here" rev-parse --show-toplevel)" "$work/clone"
	make -C "$work/clone" package
	mkdir "$work/released"
	git -C "$here/../.." archive 84e05dd | tar -x -C "$work/released"
	CGO_ENABLED=0 go build -C "$work/released" -ldflags "-X main.version=released" -o "$work/codis" .
	root="$work/root"
	cp -a "$system" "$root"
	cp "$work"/clone/bin/package/*.deb "$root/codis.deb"
	cp "$work"/clone/bin/package/*.rpm "$root/codis.rpm"
	cp "$work"/clone/bin/package/*.tar.gz "$root/codis.tar.gz"
	cp "$0" "$work/codis" "$root"
	releases="96f7fd7 d6c327a 32ab132"
	mkdir "$root/earlier"
	git clone -q "$work/clone" "$work/earlier"
	for commit in $releases; do
		git -C "$work/earlier" checkout -q "$commit"
		make -C "$work/earlier" package
		mv "$work/earlier/bin/package" "$root/earlier/$commit"
	done
	unshare --mount --net --pid --uts --ipc --fork --kill-child sh -euc '
		ip link set lo up
		mount -t proc proc "$0/proc"
		exec chroot "$0" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 sh /test.sh inside' "$root"

	root="$work/machine"
	cp -a "$system" "$root"
	cp "$work/root/codis.deb" "$work/clone/admin/docs/setup.md" "$root"
	"$here/guide.sh" "$root"

	for commit in $releases; do
		echo "upgrade from $commit:"
		root="$work/booted-$commit"
		cp -a "$system" "$root"
		cp "$work/root/codis.deb" "$work/clone/admin/docs/configuration.md" "$root"
		cp "$work/root/earlier/$commit"/*.deb "$root/released.deb"
		"$here/boot.sh" "$root"
	done
	exit
fi

cd /
fail() {
	echo "FAILED: $*"
	tail -n 20 /tmp/*.log
	exit 1
}
until_ok() { # until_ok COMMAND...: within 30 s
	for _ in $(seq 150); do
		"$@" >/dev/null 2>&1 && return
		sleep 0.2
	done
	fail "$*"
}
unit=/usr/lib/systemd/system/codis.service
start() { # start N: as systemd starts the unit; the second and third node have other ports and folders
	more=
	[ "$1" = 1 ] || more="--dir /var/lib/codis/$1 --addr 127.0.0.1:1900$1 --join 127.0.0.1:19001"
	# shellcheck disable=SC2046,SC2086 # lists of words on purpose
	env -u CODIS_ADDR setpriv --reuid codis --regid codis --init-groups $(sed -n 's/^ExecStart=//p' $unit) $more 2>>"/tmp/$1.log" &
	eval "pid$1=$!"
	until_ok redis-cli -e -p "1900$1" CODIS.NODES
}
stop() { # stop N: as systemd stops it
	eval "pid=\$pid$1"
	kill -TERM "$pid"
	wait "$pid" || fail "node $1 has ended with code $?"
}

dpkg --install codis.deb
rights=$(stat -c '%U:%G %a' /etc/codis /etc/codis/codis.conf | xargs)
[ "$rights" = "root:codis 750 root:codis 640" ] || fail "rights of /etc/codis: $rights"
dpkg --purge codis

# The released commit has no package: it gets today's, with its binary.
dpkg-deb --raw-extract codis.deb old
cp codis old/usr/bin/codis
sed -i 's/^Version: .*/Version: 0~released/' old/DEBIAN/control
(cd old && find . -type f -not -path './DEBIAN/*' -printf '%P\n' | xargs md5sum >DEBIAN/md5sums)
dpkg-deb --build old old.deb
dpkg --install old.deb
install -d -o codis -g codis -m 700 /var/lib/codis # systemd does, by StateDirectory
printf 'addr 127.0.0.1:19001\nzone here\n' >>/etc/codis/codis.conf

redis-server --port 6379 --save "" --daemonize yes >/dev/null
for n in 1 2 3; do start $n; done
export CODIS_ADDR=127.0.0.1:19001,127.0.0.1:19002,127.0.0.1:19003
until_ok codis group add 1 127.0.0.1:6379
until_ok codis assign auto
until_ok redis-cli -e -p 19003 SET count 0

# Somebody counts all the while. A node that ends its connection has it go on with the next one.
(
	i=0
	port=1
	while [ ! -e /tmp/enough ]; do
		if answer=$(redis-cli -e -p "1900$port" SET count $((i + 1)) 2>&1); then
			i=$((i + 1))
		else
			port=$((port % 3 + 1))
			echo "$answer" >>/tmp/errors
		fi
	done
	echo $i >/tmp/count
) &
load=$!

dpkg --install codis.deb
for n in 1 2 3; do
	[ "$(readlink "/proc/$(eval "echo \$pid$n")/exe")" = "/usr/bin/codis (deleted)" ] || fail "the upgrade has ended node $n"
done
for n in 1 2 3; do
	stop $n
	start $n
	until_ok redis-cli -e -p "1900$n" GET count
done
touch /tmp/enough
wait $load
count=$(redis-cli -p 19001 GET count)
[ "$count" = "$(cat /tmp/count)" ] && [ "$count" -gt 10 ] || fail "counted to $(cat /tmp/count), there is $count"
echo "upgraded while a client wrote $count times and met: $(sort /tmp/errors | uniq -c)"
codis nodes --json | grep -q '"zone": "here"' || fail "the upgrade has replaced the configuration"

# The same version everywhere.
version=$(codis version)
dpkg-query --show --showformat '${Version}' codis | grep -qF "$(echo "$version" | cut -d ' ' -f 2 | sed 's/^v//; s/-.*//')" || fail "the .deb has another version than $version"
systemd-analyze verify /usr/lib/systemd/system/codis* || fail "units"
ls /usr/share/codis/alerts.yaml /usr/share/codis/grafana.json || fail "monitoring files"
man --warnings codis 2>&1 >/dev/null | grep . && fail "the man page has warnings"
bash -c '. /usr/share/bash-completion/completions/codis; COMP_LINE="codis hist" COMP_POINT=10; _codis; [ "${COMPREPLY[*]}" = history ]' || fail "completion"
mkdir unpacked
tar -xf codis.tar.gz -C unpacked --strip-components 1
[ "$(unpacked/codis version)" = "$version" ] || fail "the .tar.gz has another version"

kill -HUP "$pid1" # ExecReload
until_ok grep "reloaded the passwords" /tmp/1.log
for n in 1 2 3; do stop $n; done
dpkg --remove codis
[ -f /etc/codis/codis.conf ] && [ -d /var/lib/codis ] || fail "the removal has taken configuration or data"
dpkg --purge codis
[ ! -e /etc/codis/codis.conf ] && [ ! -e /var/lib/codis ] || fail "the purge has left something"

rpm --install --nodeps codis.rpm # its dependencies are there, as packages of Debian
[ "$(codis version)" = "$version" ] || fail "the .rpm has another version"
rpm --erase codis
[ ! -e /usr/bin/codis ] || fail "the .rpm has left something"

# Both package managers must rank this version, with or without its commit suffix, above the earlier versions.
new=$(dpkg-deb --field codis.deb Version)
for earlier in /earlier/*; do
	old=$(dpkg-deb --field "$earlier"/*.deb Version)
	for candidate in "$new" "${new%%+*}"; do
		dpkg --compare-versions "$candidate" gt "$old" || fail "dpkg does not rank $candidate above $old"
		[ "$(rpm --eval "%{lua:print(rpm.vercmp('$candidate', '$old'))}")" = 1 ] || fail "rpm does not rank $candidate above $old"
	done
	rpm --install --nodeps "$earlier"/*.rpm
	echo 'zone here' >>/etc/codis/codis.conf
	rpm --upgrade --nodeps codis.rpm
	[ "$(codis version)" = "$version" ] || fail "rpm has not upgraded $old"
	grep -qx 'zone here' /etc/codis/codis.conf || fail "the rpm upgrade has replaced the configuration"
	rpm --erase codis
	echo "ok: $new replaces $old"
done
redis-cli -p 6379 SHUTDOWN NOSAVE
echo "all packages are in order: $version"

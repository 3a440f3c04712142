#!/bin/sh
# release-test.sh checks the files in bin/release. It rebuilds them from a copy of the source without Git, in another directory and
# with another umask and time zone, compares the checksums, and runs a cluster from each archive under qemu-user.
set -eu
cd "$(dirname "$0")/../.."
release=$PWD/bin/release
tools=$PWD/bin/release-tools
version=$(sed -n 's/^const release = "\(.*\)"$/\1/p' main.go)
work=$(mktemp -d)
pids=
trap 'stop; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

fail() {
	echo "FAILED: $*"
	tail -n 20 "$work"/*.log
	exit 1
}
stop() {
	for pid in $pids; do kill "$pid" || true; done
	wait
	pids=
}
# await COMMAND... repeats a command until it succeeds, for about a minute.
await() {
	for _ in $(seq 120); do
		"$@" >"$work/await.log" 2>&1 && return
		sleep 0.5
	done
	fail "$*"
}

# check ARCH EMULATOR checks one architecture's files, and sends a SET and a GET through its binary.
check() {
	mkdir "$work/$1"
	cd "$work/$1"
	tar -xf "$release/codis-$version-linux-$1.tar.gz" --strip-components 1
	dpkg-deb --extract "$release/codis_${version}_$1.deb" deb
	cmp codis deb/usr/bin/codis
	go version -m codis | awk '$1 == "dep" { print $2, $3 }' >modules
	[ -s modules ] || fail "the $1 binary lists no modules"
	while read -r module module_version; do
		grep -qF "==> $module/" deb/usr/share/doc/codis/THIRD-PARTY-LICENSES.txt || fail "the licence of $module is missing"
		grep -qiF "$module@${module_version%+*}" "$release/codis-$version-linux-$1.cdx.json" || fail "the SBOM lacks $module"
	done <modules

	"$2" ./codis version | grep -x "codis $version go.* linux/$1" || fail "the $1 binary reports another version"
	redis-server --bind 127.0.0.1 --port 9470 --save '' >"$work/redis.log" &
	pids=$!
	"$2" ./codis start --dir data --addr 127.0.0.1:9471 --unix "$PWD/socket" 2>"$work/codis.log" &
	pids="$! $pids"
	await grep 'Ready to accept' "$work/redis.log"
	await redis-cli -e -s socket CODIS.NODES
	await "$2" ./codis group add 1 127.0.0.1:9470 --addr 127.0.0.1:9471
	await "$2" ./codis assign auto --addr 127.0.0.1:9471
	await redis-cli -e -p 9471 SET arch "$1"
	[ "$(redis-cli -p 9471 GET arch)" = "$1" ] || fail "GET through the $1 binary"
	stop
	echo "ok: $1"
}

(
	umask 077
	mkdir -p "$work/source/bin"
	tar -c --exclude ./.git --exclude ./bin --exclude node_modules . | tar -x --touch --no-same-permissions -C "$work/source"
	ln -s "$tools" "$work/source/bin"
	if make -C "$work/source" release TAG=v0.0.0 >"$work/tag.log" 2>&1; then fail "a wrong tag is accepted"; fi
	TZ=NPT-5:45 make -C "$work/source" release
)
cd "$release"
sha256sum --check --quiet SHA256SUMS
diff SHA256SUMS "$work/source/bin/release/SHA256SUMS" || fail "two builds differ"
echo "ok: two builds have the same checksums"

check amd64 qemu-x86_64
check arm64 qemu-aarch64
"$tools/bin/helm" template codis "$release/codis-$version.tgz" | grep -q "image: .*codis:$version" || fail "the chart uses another image"
echo "ok: chart"

#!/usr/bin/env bash
# Builds the project's Containerfile and a pause image without a registry. cluster.sh runs it in its own mount namespace.
set -euo pipefail
cd "$KUBE_DIR"
export PATH=$PWD/root/usr/bin:$PWD/root/usr/sbin:$PATH TMPDIR=$PWD/tmp
mkdir -p tmp
libraries=/usr/lib/$(uname -m)-linux-gnu
mount -t overlay none -o "lowerdir=$libraries:$PWD/root$libraries" "$libraries" # buildah is unpacked, not installed
policy=--signature-policy=$PWD/root/etc/containers/policy.json
b() { buildah --root "$PWD/images/root" --runroot "$PWD/images/run" --storage-driver overlay "$@"; }
base=docker.io/library/debian:trixie-slim

if [ ! -e pause.tar ]; then
	[ -d trixie ] || { DEBOOTSTRAP_DIR=$PWD/root/usr/share/debootstrap debootstrap --variant=minbase trixie trixie.new >debootstrap.log && mv trixie.new trixie; }
	printf '#!/bin/sh\nexit 101\n' | install /dev/stdin trixie/usr/sbin/policy-rc.d # as in the official image
	rm -rf trixie/var/cache/apt/archives/*.deb trixie/usr/share/{doc,locale}/* trixie/var/lib/apt/lists/*
	c=$(b from "$policy" scratch)
	b add -q "$c" trixie /
	b config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$c"
	b commit "$policy" -q --rm "$c" $base

	gcc -static -Os -o tmp/pause -x c - <<<'#include <unistd.h>
int main() { for (;;) pause(); }'
	c=$(b from "$policy" scratch)
	b add -q "$c" tmp/pause /pause
	b config --entrypoint '["/pause"]' "$c"
	b commit "$policy" -q --rm "$c" localhost/pause:1
	b push "$policy" -q localhost/pause:1 docker-archive:pause.tar:localhost/pause:1
fi

[ "$REPO/bin/codis" -nt codis.tar ] || [ "$REPO/admin/package/Containerfile" -nt codis.tar ] || exit 0
# The stand-in for the Go image has a make that does nothing, and the build context has only the finished binary.
rm -rf context codis.tar
install -D "$REPO/bin/codis" context/bin/codis
c=$(b from "$policy" --pull-never $base)
b add -q "$c" /usr/bin/true /usr/local/bin/make
b commit "$policy" -q --rm "$c" "docker.io/library/$(awk '/AS build/ {print $2}' "$REPO/admin/package/Containerfile")" >/dev/null
b bud "$policy" -q --layers --pull-never --isolation chroot --format docker -f "$REPO/admin/package/Containerfile" -t docker.io/library/codis:test context &>image.log ||
	{ cat image.log && exit 1; }
b push "$policy" -q docker.io/library/codis:test docker-archive:codis.tar:docker.io/library/codis:test

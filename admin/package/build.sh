#!/bin/sh
# build.sh CODIS OUT: makes OUT/codis-VERSION-linux-ARCH.tar.gz, a .deb and an .rpm of a static binary.
# Man page, completions and configuration come from the binary, so they are always those of its version.
set -eu
codis=$(realpath "$1")
rm -rf "$2"
mkdir -p "$2"
out=$(realpath "$2")
here=$(cd "$(dirname "$0")" && pwd)
NFPM="go run github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0"

# Packagers know no hyphen: v1.2.3-4-gabc, four commits behind the tag, is 1.2.3+4.gabc, and v1.2.3-rc1
# is 1.2.3~rc1. A commit without any tag gets its time in front, so that a later one is newer.
VERSION=$("$codis" version | cut -d ' ' -f 2)
case "$VERSION" in
v[0-9]*) VERSION=$(echo "$VERSION" | sed -E 's/^v//; s/-([0-9]+)-g/+\1.g/; s/-dirty$/.dirty/; s/-/~/g') ;;
*) VERSION="0+$(git -C "$here" show -s --format=%cd --date=format:%Y%m%d%H%M%S).$(echo "$VERSION" | tr - .)" ;;
esac
ARCH=$(go env GOARCH)
export VERSION ARCH

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
root="$stage/codis-$VERSION"
mkdir -p "$root/completion"
cp "$codis" "$root/codis"
cp -r "$here"/*.service "$here"/*.timer "$here/nfpm.yaml" "$here/scripts" "$here/../../LICENSE" "$root"
cp "$here/../alerts/codis.yaml" "$root/alerts.yaml"
cp "$here/../grafana/codis.json" "$root/grafana.json"
"$codis" docs conf | sed 's|^#dir .*|dir /var/lib/codis|' >"$root/codis.conf"
"$codis" docs man | gzip -9n >"$root/codis.1.gz"
for shell in bash zsh fish; do
	"$codis" completion $shell >"$root/completion/codis.$shell"
done

cd "$root"
for packager in deb rpm; do
	$NFPM package --packager $packager --target "$out"
done
rm -r nfpm.yaml scripts
tar -C "$stage" --owner=0 --group=0 -czf "$out/codis-$VERSION-linux-$ARCH.tar.gz" "codis-$VERSION"

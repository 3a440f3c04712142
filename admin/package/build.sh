#!/bin/sh
# build.sh CODIS OUT [BINARY DOCUMENT...] packages a static binary as OUT/codis-VERSION-linux-ARCH.tar.gz, a .deb and an .rpm.
# It runs CODIS to get the version, man page, completions and configuration. BINARY is the file to package, if that is a build for
# another architecture, and each DOCUMENT is added to the documentation. With SOURCE_DATE_EPOCH set, the output is reproducible.
set -eu
codis=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
binary=${3:-$codis}
shift $(($# < 3 ? 2 : 3))
here=$(cd "$(dirname "$0")" && pwd)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(date +%s)}

# A package version starts with a digit and has no hyphen, which matters if make's VERSION is set:
# v1.2.3-4-gabc becomes 1.2.3+4.gabc, v1.2.3-rc1 becomes 1.2.3~rc1, and nightly becomes 0+nightly.
VERSION=$("$codis" version | cut -d ' ' -f 2 | sed -E 's/^v([0-9])/\1/; s/^[^0-9]/0+&/; s/-([0-9]+)-g/+\1.g/; s/-dirty$/.dirty/; s/-/~/g')
ARCH=$(go version -m "$binary" | sed -n 's/.*GOARCH=//p')
export VERSION ARCH SOURCE_DATE_EPOCH

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
root="$stage/codis-$VERSION"
mkdir -p "$root/completion" "$root/doc"
cp "$binary" "$root/codis"
cp -r "$here"/*.service "$here"/*.timer "$here/nfpm.yaml" "$here/scripts" "$here/../../LICENSE" "$root"
cp "$here/../docs/releases.md" "$here/../docs/upgrade.md" "$@" "$root/doc"
cp "$here/../alerts/codis.yaml" "$root/alerts.yaml"
cp "$here/../grafana/codis.json" "$root/grafana.json"
"$codis" docs conf | sed 's|^#dir .*|dir /var/lib/codis|' >"$root/codis.conf"
"$codis" docs man | gzip -9n >"$root/codis.1.gz"
for shell in bash zsh fish; do
	"$codis" completion $shell >"$root/completion/codis.$shell"
done

cd "$root"
chmod -R u=rwX,go=rX,a-s .
find . -exec touch -d "@$SOURCE_DATE_EPOCH" {} +
# nFPM writes both formats from one description, without dpkg or rpmbuild.
for packager in deb rpm; do
	go run github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0 package --packager $packager --target "$out"
done
rm -r nfpm.yaml scripts
tar -C "$stage" --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
	-czf "$out/codis-$VERSION-linux-$ARCH.tar.gz" "codis-$VERSION"

#!/bin/sh
# release.sh builds the files of a release in bin/release. It reads neither Git nor the clock, so that anyone can reproduce them
# from a source archive. If TAG is set, it must name the source's version.
set -eu
cd "$(dirname "$0")/../.."
export LC_ALL=C TZ=UTC
umask 022

fail() {
	echo "release.sh: $*" >&2
	exit 1
}
version=$(sed -n 's/^const release = "\(.*\)"$/\1/p' main.go)
[ "${TAG:-v$version}" = "v$version" ] || fail "the tag is $TAG, but main.go has version $version; tag the commit as v$version"
day=$(sed -n "s/^## Version $version (\(.*\))$/\1/p" admin/docs/releases.md)
[ -n "$day" ] || fail "add the section 'Version $version (YYYY-MM-DD)' to admin/docs/releases.md"
SOURCE_DATE_EPOCH=$(date -d "$day" +%s)
export SOURCE_DATE_EPOCH

# Syft lists the modules that are linked into a binary. go-licenses finds each package's licence, and fails on an unknown one.
# Helm validates the chart that it packages. jq edits the SBOM. Their versions are pinned because they affect the checksums.
tools=$PWD/bin/release-tools
set -- syft=1.44.0 go-licenses=2.0.1 kubernetes-helm=4.2.0 jq=1.8.2
if ! grep -qsxF "$*" "$tools/done"; then
	command -v micromamba >/dev/null || fail "install micromamba, which downloads $*"
	rm -rf "$tools"
	micromamba create -qy -p "$tools" --override-channels -c conda-forge "$@"
	echo "$*" >"$tools/done"
fi

out=$PWD/bin/release
rm -rf "$out"
mkdir -p "$out"
work=$(mktemp -d)
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT
uplot=admin/web/static/uplot # the only third-party code that is not a Go module
uplot_version=$(sed -n '1s/.*(v\(.*\)).*/\1/p' $uplot/uPlot.iife.min.js)

mkdir "$work/licenses"
for arch in amd64 arm64; do (
	export GOOS=linux GOARCH=$arch GOAMD64=v1 GOARM64=v8.0 CGO_ENABLED=0 GOWORK=off GOFLAGS='-trimpath -buildvcs=false -mod=readonly'
	go build -ldflags -w -o "$work/$arch/codis" .
	GOROOT=$(go env GOROOT) "$tools/bin/go-licenses" save . --ignore codis --save_path "$work/saved-$arch" 2>"$work/log" || fail "$(cat "$work/log")"
	cp -r --no-preserve=mode "$work/saved-$arch/." "$work/licenses"
); done

install -D "$(go env GOROOT)/LICENSE" "$work/licenses/go/LICENSE"
install -D $uplot/LICENSE.txt "$work/licenses/uplot/LICENSE"
licenses=$out/THIRD-PARTY-LICENSES.txt
{
	echo "Codis includes the following software. The SBOM lists the versions."
	printf 'To get the source code of a Go module, run: go mod download MODULE@VERSION\n\n'
	(cd "$work/licenses" && find . -type f -printf '%P\n' | grep -iE '/(licen[cs]e|copying|notice)[^/]*$' | sort | xargs tail -n +1)
} >"$licenses"

for arch in amd64 arm64; do
	admin/package/build.sh "$work/$(go env GOHOSTARCH)/codis" "$out" "$work/$arch/codis" "$licenses"
	(cd "$work/$arch" && SYFT_CHECK_FOR_APP_UPDATE=false SYFT_FILE_METADATA_SELECTION=none \
		SYFT_GOLANG_SEARCH_LOCAL_MOD_CACHE_LICENSES=true SYFT_GOLANG_LOCAL_MOD_CACHE_DIR=$(go env GOMODCACHE) \
		"$tools/bin/syft" scan file:codis --source-name codis --source-version "$version" -o cyclonedx-json=sbom.json)
	# shellcheck disable=SC2016 # jq expands these variables
	"$tools/bin/jq" --arg day "$day" --arg version "$version" --arg uplot "$uplot_version" '
		del(.serialNumber) | .metadata.timestamp = $day + "T00:00:00Z"
		| (.components[] | select(.name == "codis")).version = $version
		| .components += [{type: "library", name: "uplot", version: $uplot, purl: "pkg:npm/uplot@\($uplot)", licenses: [{license: {id: "MIT"}}]}]
	' "$work/$arch/sbom.json" >"$out/codis-$version-linux-$arch.cdx.json"
done

cp -rL admin/package/chart "$work/chart"
find "$work/chart" -exec touch -d "$day" {} +
"$tools/bin/helm" package "$work/chart" --destination "$out"

cd "$out"
sha256sum -- * >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" .

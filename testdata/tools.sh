#!/bin/sh
# tools.sh DIR TOOL...: provides each tool that is not on the PATH as DIR/TOOL. It unpacks this
# distribution's package, and any missing libraries, under DIR/root. It needs no root access,
# installs nothing and starts no service.
set -eu

mkdir -p "${1:?usage: tools.sh DIR TOOL...}"
dir=$(cd "$1" && pwd -P)
shift
PATH=$PATH:$dir

missing=""
packages=""
for tool in "$@"; do
	if "$tool" --version >/dev/null 2>&1; then continue; fi
	missing="$missing $tool"
	case "$tool" in
	redis-*) packages="$packages redis-server redis-tools" ;;
	qemu-*) packages="$packages qemu-user" ;;
	# A pattern, because promtool is a separate package only in newer distributions.
	prometheus | promtool) packages="$packages ^prom(etheus|tool)$" ;;
	*) packages="$packages $tool" ;;
	esac
done
[ -n "$missing" ] || exit 0

fail() {
	echo "tools.sh: $1. Install these programs with your package manager and retry:$missing" >&2
	exit 1
}

private_apt() {
	apt-get -qq -o "Dir::State::lists=$apt/lists" -o "Dir::State::extended_states=$apt/states" -o "Dir::Cache=$apt" \
		-o APT::Sandbox::User= -o Debug::NoLocking=1 -o Acquire::Languages=none "$@" </dev/null >&2
}

command -v apt-get >/dev/null || fail "automatic download requires Debian or Ubuntu"
echo "unpacking into $dir:$missing" >&2
apt=$(mktemp -d)
trap 'rm -rf "$apt"' EXIT
mkdir -p "$apt/lists/partial" "$apt/archives/partial"
# An unrelated repository may be broken. The download fails if a required one is.
private_apt update || true
# shellcheck disable=SC2086 # a list of packages
private_apt install --download-only --reinstall --no-install-recommends $packages || fail "download failed"
for deb in "$apt"/archives/*.deb; do dpkg-deb -x "$deb" "$dir/root"; done

libraries=$(find "$dir/root" -name '*.so.*' -printf '%h\n' | sort -u | paste -sd :)
for tool in $missing; do
	printf '#!/bin/sh\nLD_LIBRARY_PATH="%s" exec "%s" "$@"\n' "$libraries" "$dir/root/usr/bin/$tool" >"$dir/$tool"
	chmod +x "$dir/$tool"
	"$tool" --version >/dev/null || fail "$tool does not run"
done

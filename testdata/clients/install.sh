#!/usr/bin/env bash
# install.sh DIR RUNTIME: downloads an interpreter and its client libraries into DIR, unless they are there.
# Each library comes from the source with the newest version. Delete DIR to update them.
set -euo pipefail
mkdir -p "${1:?usage: install.sh DIR RUNTIME}"
dir=$(realpath "$1")
runtime=$2
root=$dir/libraries/root
cd "$(dirname "$0")"

conda() {
	micromamba create -qy -p "$dir/$runtime.env" --no-pyc --override-channels -c conda-forge python=3.13 "$@"
	ln -sf "$runtime.env/bin/python" "$dir/$runtime"
}

# maven GROUP:ARTIFACT:VERSION...: copies these libraries and their dependencies into DIR/RUNTIME.
maven() {
	local pom=$dir/$runtime.xml
	{
		echo '<project><modelVersion>4.0.0</modelVersion><groupId>codis</groupId><artifactId>clients</artifactId><version>1</version><dependencies>'
		printf '%s\n' "$@" org.slf4j:slf4j-simple:2.0.17 |
			sed -E 's|(.*):(.*):(.*)|<dependency><groupId>\1</groupId><artifactId>\2</artifactId><version>\3</version></dependency>|'
		echo '</dependencies></project>'
	} >"$pom"
	mvn -q -B -f "$pom" org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies "-DoutputDirectory=$dir/$runtime.part"
	mv "$dir/$runtime.part" "$dir/$runtime"
}

debian() {
	[ ! -f "$root/complete" ] || return 0
	../servers.sh "$dir" libraries
	# Debian's autoloaders use absolute paths.
	grep -rlZ "'/usr/share/php/" "$root/usr/share/php" | xargs -0 sed -i "s|'/usr/share/php/|'$root/usr/share/php/|g"
	touch "$root/complete"
}

# wrap PROGRAM ARG...: makes DIR/RUNTIME run an unpacked program with its own C library.
wrap() {
	local loader
	loader=$(find "$root" -type f -name 'ld-linux-*.so.*' -print -quit)
	printf '#!/usr/bin/env bash\nexec %s"$@"\n' "$(printf '%q ' "$loader" --library-path "${loader%/*}" "$@")" >"$dir/$runtime"
	chmod +x "$dir/$runtime"
}

[ ! -x "$dir/$runtime" ] || exit 0
case "$runtime" in
python) conda redis-py celery django ;;
python-arq) conda arq ;; # needs an older redis-py
python-cacheops)
	conda pip
	"$dir/$runtime" -m pip install -q --no-warn-script-location --root-user-action ignore django-cacheops==7.2 || { rm "$dir/$runtime" && exit 1; }
	;;
java-redisson3) maven org.redisson:redisson:3.52.0 ;;
java-redisson4) maven org.redisson:redisson:4.8.0 ;;
java-spring)
	maven org.springframework.{session:spring-session-data-redis:4.2.0,data:spring-data-redis:4.2.0} org.springframework:spring-web:7.1.0 \
		io.lettuce:lettuce-core:7.9.0.RELEASE jakarta.servlet:jakarta.servlet-api:6.1.0
	;;
centrifugo) GOBIN=$dir go install github.com/centrifugal/centrifugo/v6@v6.9.1 ;;
rspamd) ../tools.sh "$dir" rspamd ;;
python-rq)
	debian
	wrap "$root/usr/bin/python3"
	;;
php)
	debian
	extensions=("$root"/usr/lib/php/*/{ctype,mbstring,posix,igbinary,redis}.so)
	wrap "$root/usr/bin/php.default" -n -d "include_path=$root/usr/share/php" "${extensions[@]/#/-dextension=}"
	;;
ruby)
	debian
	paths=("$root"/usr/{share/rubygems-integration/*/gems/*/lib,lib/ruby/{vendor_ruby,[0-9]*,gems/*/gems/*/lib},lib/*/ruby/[0-9]*})
	wrap "$root/usr/bin/ruby" "${paths[@]/#/-I}"
	;;
node)
	cp package.json "$dir/"
	npm ls --prefix "$dir" >/dev/null 2>&1 || npm install --prefix "$dir" --no-fund --no-audit --loglevel error
	;;
cc) cc -E - <<<'#include <hiredis/hiredis.h>' >/dev/null 2>&1 || apt-get install -qy libhiredis-dev ;;
esac

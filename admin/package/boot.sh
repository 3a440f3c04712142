#!/bin/sh
# boot.sh ROOT boots the Debian system in ROOT under systemd-nspawn, with only a loopback interface, and tests the units: start,
# upgrade, reload, stop, reboot and other directories. test.sh prepares ROOT, with /released.deb and /codis.deb.
# Inside the container, the unit boot-test.service runs this script once per boot.
set -eu

if [ "$1" != inside ]; then
	root=$1
	cp "$0" "$root/boot.sh"
	cat >"$root/etc/systemd/system/boot-test.service" <<-EOF
		[Unit]
		After=multi-user.target
		FailureAction=poweroff-force
		[Service]
		ExecStart=/bin/sh /boot.sh inside
		StandardOutput=append:/boot-test.log
		[Install]
		WantedBy=multi-user.target
	EOF
	systemctl --quiet --root "$root" enable boot-test.service
	systemctl --quiet --root "$root" mask redis-server.service console-getty.service timers.target
	set -- --quiet --boot --directory "$root" --private-network --register=no --console=passive --link-journal=no
	[ -d /run/systemd/system ] || set -- "$@" --keep-unit
	for _ in first second; do # with --keep-unit, a reboot ends systemd-nspawn with exit code 133
		status=0
		timeout --kill-after 30 600 systemd-nspawn "$@" </dev/null >>"$root/console.log" 2>&1 || status=$?
		[ $status = 133 ] || break
	done
	cat "$root/boot-test.log" || cat "$root/console.log"
	if [ ! -e "$root/passed" ]; then
		echo "FAILED: the test did not finish; systemd-nspawn's exit code is $status"
		exit 1
	fi
	exit
fi

fail() {
	echo "FAILED: $*"
	journalctl --no-pager --lines 40 --unit 'codis*'
	exit 1
}
# await COMMAND... repeats a command until it succeeds, for about 30 s.
await() {
	for _ in $(seq 150); do
		"$@" >/dev/null 2>&1 && return
		sleep 0.2
	done
	fail "$*"
}
# unit VERB UNIT... runs systemctl, which must succeed long before the units' own timeouts.
unit() { timeout 60 systemctl --quiet "$@" || fail "systemctl $*"; }
# prints PATTERN COMMAND... reports whether a command's output matches.
prints() {
	pattern=$1
	shift
	"$@" 2>&1 | grep -q -- "$pattern"
}
node_pid() { systemctl show --value --property MainPID codis; }
server_pids() { pgrep -u codis redis-server | xargs; }
has_keys() { prints '^100$' redis-cli -p 19000 DBSIZE; }
settle() {
	timeout 60 codis server wait >/dev/null || fail "the servers did not settle"
	await has_keys
}
stop_servers() {
	unit stop codis-servers
	[ -z "$(server_pids)" ] || fail "the servers are still running"
	prints '^success$' systemctl show --value --property Result codis-servers || fail "codis-servers.service has failed"
}
set_password() {
	echo "$1" >/etc/codis/password
	chmod 644 /etc/codis/password
	export CODIS_USER=admin CODIS_PASSWORD="$1"
}

first_boot() {
	dpkg --install /released.deb >/dev/null
	printf 'servers 2\nadmin-password-file /etc/codis/password\n' >>/etc/codis/codis.conf
	set_password first
	unit enable --now codis
	await codis scale --groups 2 --replicas 0
	seq 200 | xargs redis-cli -e -p 19000 MSET >/dev/null
	settle
	echo "ok: start of the released version"

	node=$(node_pid) servers=$(server_pids)
	dpkg --force-confold --install /codis.deb >/dev/null
	[ "$(node_pid) $(server_pids)" = "$node $servers" ] || fail "the installation has restarted a process"
	set_password second
	unit reload codis # the new unit and the released node
	await codis info
	stop_servers # the released node has recorded their processes
	unit start codis-servers
	await prints '^2$' pgrep -c -u codis redis-server
	settle
	servers=$(server_pids)
	unit restart codis
	settle
	[ "$(server_pids)" = "$servers" ] || fail "the new node has not adopted the servers"
	prints "$(codis version | cut -d ' ' -f 2)" codis nodes || fail "the node runs another version"
	echo "ok: upgrade"

	node=$(node_pid)
	set_password third
	unit reload codis
	codis info >/dev/null || fail "the reload returned before the new password worked"
	echo rejected >/etc/codis/password
	chmod 600 /etc/codis/password
	if systemctl reload codis 2>/dev/null; then fail "a reload with an unreadable password file succeeded"; fi
	await prints 'last reload failed.*/etc/codis/password: permission denied' systemctl status --full codis
	prints '"health": "degraded"' codis info --json || fail "the failed reload is not reported, or has changed the password"
	set_password fourth
	unit reload codis
	prints '"health": "ok"' codis info --json || fail "the health has not recovered"
	[ "$(node_pid)" = "$node" ] || fail "a reload has restarted the node"
	echo "ok: reload"

	unit stop codis
	[ "$(server_pids)" = "$servers" ] || fail "the servers have not outlived the node"
	stop_servers
	unit start codis
	settle
	echo "ok: stop"

	redis-cli -e -p 19000 SET 1 before-reboot >/dev/null
	truncate --size 0 /var/lib/codis/servers/*/redis.log
	touch /rebooted
	systemctl reboot
}

second_boot() {
	set_password fourth
	await systemctl is-active codis
	settle
	prints before-reboot redis-cli -p 19000 GET 1 || fail "the last write is lost"
	for log in /var/lib/codis/servers/*/redis.log; do
		grep -q 'ready to exit' "$log" || fail "$log shows no clean shutdown"
	done
	echo "ok: reboot"

	unit stop codis
	stop_servers
	cp -a /var/lib/codis /srv/codis
	rm -r /var/lib/codis
	sed -i 's|^dir .*|dir /srv/codis|' /etc/codis/codis.conf
	if timeout 60 systemctl start codis 2>/dev/null; then fail "the sandbox lets the node write to /srv"; fi
	await prints ReadWritePaths journalctl --unit codis
	unit stop codis
	sed -n '/^install -d .* \/srv\/codis$/,/^systemctl daemon-reload$/p' /configuration.md | sh -eu
	unit start codis
	settle
	echo "ok: dir /srv/codis"

	install -d -o codis -g codis -m 700 /srv/backups /usr/local/backups
	printf 'CODIS_USER=admin\nCODIS_PASSWORD=fourth\nBACKUP_DIR=/srv/backups\n' >/etc/codis/backup.env
	unit start codis-backup
	ls /srv/backups/codis-*/cluster.json >/dev/null || fail "there is no backup"
	sed -i 's|/srv/|/usr/local/|' /etc/codis/backup.env
	if timeout 60 systemctl start codis-backup 2>/dev/null; then fail "the sandbox lets the backup write to /usr"; fi
	await prints ReadWritePaths journalctl --unit codis-backup
	unit stop codis-backup
	mkdir /etc/systemd/system/codis-backup.service.d
	printf '[Service]\nReadWritePaths=/usr/local/backups\n' >/etc/systemd/system/codis-backup.service.d/dir.conf
	unit daemon-reload
	unit start codis-backup
	echo "ok: backup directories"

	timeout 60 dpkg --remove codis >/dev/null
	if pgrep -u codis; then fail "the removal has left processes running"; fi
	echo "ok: removal"
	touch /passed
	systemctl poweroff
}

if [ -e /rebooted ]; then second_boot; else first_boot; fi

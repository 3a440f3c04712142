#!/bin/sh
# Only `apt purge` deletes the node's state. Redis data may be the last copy, so it is kept, as are backups.
set -e
if [ "$1" = purge ]; then
	rm -rf /var/log/codis
	if ls -d /var/lib/codis/servers/*/ >/dev/null 2>&1 || ls -d /var/lib/codis/kept/* >/dev/null 2>&1 ||
		ls -d /var/lib/codis/journal/*/ >/dev/null 2>&1; then
		echo "codis: keeping /var/lib/codis, which contains Redis data"
	else
		rm -rf /var/lib/codis
	fi
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload

#!/bin/sh
# $1 is "remove" (dpkg) or 0 (rpm) when the package goes, and something else for an upgrade.
set -e
if [ -d /run/systemd/system ] && { [ "$1" = remove ] || [ "$1" = 0 ]; }; then
	systemctl --quiet disable --now codis codis-backup.timer
	systemctl stop codis-backup codis-servers
fi

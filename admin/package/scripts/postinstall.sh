#!/bin/sh
# A first installation starts nothing: a node that starts before it knows which cluster to join
# founds one of its own. An upgrade restarts nothing either: machines are often upgraded at the same
# time, and their nodes should be restarted one after another.
set -e
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
[ -e /var/lib/codis/node.db ] || systemctl --quiet is-enabled codis || echo "codis: run codis init on the first machine; it prints the command for the others."
if systemctl --quiet is-active codis; then
	echo "codis: this node keeps running the previous version until you run: systemctl restart codis"
	echo "codis: restart one node at a time; the command returns when the node is ready."
fi

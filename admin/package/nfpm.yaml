# Contents of the .deb and the .rpm. Paths are relative to build.sh's staging directory.
name: codis
arch: ${ARCH}
platform: linux
version: ${VERSION}
version_schema: none
section: database
priority: optional
maintainer: The Codis authors <codis@localhost>
license: MIT
description: |
  Sharding and high availability proxy for Redis and Valkey
  Codis shards keys across unmodified Redis servers, with online slot migration
  and automatic failover. Clients connect to any node with a standard Redis
  library. The nodes replicate the cluster state with embedded Raft.

contents:
  - {src: codis, dst: /usr/bin/codis}
  - {src: codis.service, dst: /usr/lib/systemd/system/codis.service}
  - {src: codis-servers.service, dst: /usr/lib/systemd/system/codis-servers.service}
  - {src: codis-backup.service, dst: /usr/lib/systemd/system/codis-backup.service}
  - {src: codis-backup.timer, dst: /usr/lib/systemd/system/codis-backup.timer}
  - {src: alerts.yaml, dst: /usr/share/codis/alerts.yaml}
  - {src: grafana.json, dst: /usr/share/codis/grafana.json}
  - {src: codis.1.gz, dst: /usr/share/man/man1/codis.1.gz}
  - {src: completion/codis.bash, dst: /usr/share/bash-completion/completions/codis}
  - {src: completion/codis.zsh, dst: /usr/share/zsh/vendor-completions/_codis, packager: deb}
  - {src: completion/codis.zsh, dst: /usr/share/zsh/site-functions/_codis, packager: rpm}
  - {src: completion/codis.fish, dst: /usr/share/fish/vendor_completions.d/codis.fish}
  - {src: LICENSE, dst: /usr/share/doc/codis/copyright}
  - {src: doc/*, dst: /usr/share/doc/codis/}
  # May contain passwords. Local changes survive an upgrade or removal.
  - dst: /etc/codis
    type: dir
    file_info: {mode: 0750, owner: root, group: codis}
  - src: codis.conf
    dst: /etc/codis/codis.conf
    type: config|noreplace
    file_info: {mode: 0640, owner: root, group: codis}

scripts:
  preinstall: scripts/preinstall.sh
  postinstall: scripts/postinstall.sh
  preremove: scripts/preremove.sh
  postremove: scripts/postremove.sh

# The default is the host name, which would make builds differ.
rpm:
  buildhost: localhost

overrides:
  deb:
    depends: [passwd, procps]
    recommends: [redis-server | valkey-server]
  rpm:
    depends: [shadow-utils]
    recommends: [valkey]

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# A purge removes the symlinks that enable the units, the cache of omen-agent-packages.service, and the
# package's directories if they are empty. It keeps agent.toml and the certificates that services read.
set -e

if [ "$1" = remove ] && [ ! -L /lib ]; then
	rm -f /lib/systemd/system-generators/omen-agent-generator
fi
if [ -d /run/systemd/system ]; then
	systemctl --system daemon-reload >/dev/null || true
fi
if [ "$1" = purge ]; then
	if command -v deb-systemd-helper >/dev/null; then
		deb-systemd-helper purge omen-agent.service omen-agent-unseal.service >/dev/null || true
		deb-systemd-helper unmask omen-agent.service omen-agent-unseal.service >/dev/null || true
	fi
	rm -rf /run/omen-agent-packages /var/lib/omen-agent-packages /var/lib/private/omen-agent-packages
	for dir in /run/omen-agent /var/lib/omen-agent /etc/omen-agent/package-sources.d /etc/omen-agent/profiles /etc/omen-agent/programs /etc/omen-agent; do
		[ ! -d "$dir" ] || rmdir --ignore-fail-on-non-empty "$dir"
	done
	if [ -d /var/lib/omen-agent ]; then
		echo "omen-agent: /var/lib/omen-agent was kept, so that a reinstalled omen-agent can restore its keys." >&2
	fi
fi

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Equivalent to the script that debhelper generates, with two exceptions. The agent is not started
# before it is configured, and omen-agent-unseal.service is never started, because it is meant to
# run at boot.
set -e

enable_unit() {
	deb-systemd-helper unmask "$1" >/dev/null || true
	if deb-systemd-helper --quiet was-enabled "$1"; then
		deb-systemd-helper enable "$1" >/dev/null || true
	else
		# The administrator has disabled the unit. Only record its symlinks, without creating them.
		deb-systemd-helper update-state "$1" >/dev/null || true
	fi
}

# systemd 247 and older search for generators only in /lib, which is a separate directory on systems
# without a merged /usr.
generator=systemd/system-generators/omen-agent-generator
if [ ! -L /lib ] && [ -d /lib/systemd ]; then
	mkdir -p "/lib/${generator%/*}"
	ln -sf "/usr/lib/$generator" "/lib/$generator"
fi

case "$1" in
configure | abort-upgrade | abort-deconfigure | abort-remove)
	enable_unit omen-agent.service
	enable_unit omen-agent-unseal.service
	if [ -d /run/systemd/system ]; then
		systemctl --system daemon-reload >/dev/null || true
		# Until the host has joined, agent.toml has at most a [tpm] table, and the agent has nothing to
		# do.
		if grep -qs '^[^#]*openbao' /etc/omen-agent/agent.toml; then
			deb-systemd-invoke restart omen-agent.service >/dev/null || true
		fi
	fi
	;;
esac

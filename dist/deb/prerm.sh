#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
set -e

# A step that fails does not keep the package installed.
if [ "$1" = remove ]; then
	if [ -d /run/systemd/system ]; then
		# A join that is undone may start the agent, so it stops first.
		deb-systemd-invoke stop omen-agent-join.service >/dev/null || true
		deb-systemd-invoke stop omen-agent.service omen-agent-unseal.service >/dev/null || true
	fi
	# omen-agent join has enabled it, so deb-systemd-helper does not know the link.
	rm -f /etc/systemd/system/multi-user.target.wants/omen-agent-join.service
	omen-agent --log-level=error detach >&2 || true
fi

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
set -e

# An older omen-agent may lack the command that the hooks of attest_programs run, which would block apt. If it
# has that command, it installs the hooks again.
if [ "$1" = upgrade ] && dpkg --compare-versions "$2" lt "$(dpkg-query --show --showformat='${Version}' omen-agent)"; then
	rm -f /etc/apt/apt.conf.d/10omen-agent /etc/dpkg/dpkg.cfg.d/omen-agent
fi

# A failing step must not prevent the removal of the package.
if [ "$1" = remove ]; then
	if [ -d /run/systemd/system ]; then
		# Stop the join first, because rolling it back may start the agent.
		deb-systemd-invoke stop omen-agent-join.service >/dev/null || true
		deb-systemd-invoke stop omen-agent.service omen-agent-packages.service omen-agent-unseal.service >/dev/null || true
	fi
	# omen-agent join enabled this unit, so deb-systemd-helper has no record of the symlink.
	rm -f /etc/systemd/system/multi-user.target.wants/omen-agent-join.service
	if ! omen-agent --log-level=error detach >&2; then
		cat >&2 <<'END'
omen-agent: warning: the cleanup failed, see the error above. The package is removed anyway.
This host may still trust Omen's root certificates, and nothing will remove them later.
To retry, install the package and remove it again.
The roots are in /usr/local/share/ca-certificates, as omen-<8 hex digits>.crt.
END
	fi
fi

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# Equivalent to systemd's rpm macros: the distribution's presets decide whether the units are
# enabled.
if [ "$1" -eq 1 ] && [ -x /usr/bin/systemctl ]; then
	systemctl --no-reload preset omen-agent.service omen-agent-unseal.service || :
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || :
fi
if [ -x /usr/sbin/semodule ] && [ -e /etc/selinux/config ]; then
	/usr/sbin/semodule -X 200 -i /usr/share/selinux/packages/omen-agent.cil || :
fi

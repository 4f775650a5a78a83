# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
if [ "$1" -eq 0 ]; then
	if [ -d /run/systemd/system ]; then
		# Stop the join first, because rolling it back may start the agent.
		systemctl --no-reload disable --now omen-agent-join.service || :
		systemctl --no-reload disable --now omen-agent.service omen-agent-unseal.service || :
	elif [ -x /usr/bin/systemctl ]; then
		systemctl --no-reload disable omen-agent-join.service omen-agent.service omen-agent-unseal.service || :
	fi
	if ! omen-agent --log-level=error detach; then
		cat >&2 <<'END'
omen-agent: warning: the cleanup failed, see the error above. The package is removed anyway.
This host may still trust Omen's root certificates, and nothing will remove them later.
To retry, install the package and remove it again.
The roots are in /etc/pki/ca-trust/source/anchors or /etc/pki/trust/anchors, as omen-<8 hex digits>.crt.
END
	fi
fi

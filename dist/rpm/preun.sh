# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
if [ "$1" -eq 0 ]; then
	if [ -d /run/systemd/system ]; then
		# A join that is undone may start the agent, so it stops first.
		systemctl --no-reload disable --now omen-agent-join.service || :
		systemctl --no-reload disable --now omen-agent.service omen-agent-unseal.service || :
	elif [ -x /usr/bin/systemctl ]; then
		systemctl --no-reload disable omen-agent-join.service omen-agent.service omen-agent-unseal.service || :
	fi
	omen-agent --log-level=error detach || :
fi

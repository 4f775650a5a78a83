# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# A command in agent.toml can hold a token. Earlier releases gave that file and its copies mode 0644.
# Any other mode, or a symlink, is the site's choice. A read-only /etc does not fail the installation.
dir=/etc/omen-agent
for file in "$dir/agent.toml" "$dir"/agent.toml.before-join.* "$dir/joined/agent.toml" "$dir/joined/before.toml" \
	"$dir/waiting.json" "$dir/ansible-join-arguments"; do
	if [ "$(stat -c %a "$file" 2>/dev/null)" = 644 ]; then
		chmod 0600 "$file" || :
	fi
done

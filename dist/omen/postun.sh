# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# Keep the key shares, because they may be the only remaining copy.
shares_file=/var/lib/omen/auto-unseal.json
if [ "$1" -eq 0 ] && [ -e "$shares_file" ]; then
	if [ -d /run/systemd/system ]; then
		systemctl daemon-reload || :
	fi
	echo "omen: OpenBao waits for people to enter key shares again after its next start." >&2
	echo "omen: $shares_file stays, for the case that you install omen again." >&2
	echo "omen: Until you delete that file, whoever has the whole machine can open OpenBao." >&2
fi

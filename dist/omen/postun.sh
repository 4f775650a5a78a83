# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# Keep the key shares, because they may be the only remaining copy.
shares_file=/var/lib/omen/auto-unseal.json
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ] && { [ -e "$shares_file" ] || [ -d /etc/openbao ]; }; then
	systemctl daemon-reload || :
fi
if [ "$1" -eq 0 ] && [ -e "$shares_file" ]; then
	echo "omen: You will have to unseal OpenBao manually after its next restart." >&2
	echo "omen: $shares_file was kept, in case you reinstall omen." >&2
	echo "omen: Until you delete that file, anyone who steals this machine can unseal OpenBao." >&2
fi

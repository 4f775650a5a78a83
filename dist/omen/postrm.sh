#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Only a purge deletes the key shares, because they may be the only remaining copy.
set -e

kept=/var/lib/omen/auto-unseal.json
if [ "$1" = remove ] && [ -e "$kept" ]; then
	if [ -d /run/systemd/system ]; then
		# A failed reload must not fail the removal.
		systemctl --system daemon-reload >/dev/null || true
	fi
	echo "omen: OpenBao waits for people to enter key shares again after its next start." >&2
	echo "omen: $kept stays, for the case that you install omen again." >&2
	echo "omen: Until you delete that file, whoever has the whole machine can open OpenBao." >&2
fi
if [ "$1" = purge ]; then
	units=/etc/systemd/system
	rm -f /var/lib/omen/.auto-unseal.json.new-* "$units"/omen-auto-unseal.service.d/.openbao.conf.new-* # temporary files of an interrupted setup
	rm -f "$kept" "$units"/*.service.wants/omen-auto-unseal.service "$units/omen-auto-unseal.service.d/openbao.conf"
	for folder in /var/lib/omen "$units/omen-auto-unseal.service.d"; do
		[ ! -d "$folder" ] || rmdir --ignore-fail-on-non-empty "$folder"
	done
fi

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Only a purge deletes the key shares, because they may be the only remaining copy.
set -e

shares_file=/var/lib/omen/auto-unseal.json
if [ "$1" = remove ] && [ -d /run/systemd/system ] && { [ -e "$shares_file" ] || [ -d /etc/openbao ]; }; then
	# A failed reload must not fail the removal.
	systemctl --system daemon-reload >/dev/null || true
fi
if [ "$1" = remove ] && [ -e "$shares_file" ]; then
	echo "omen: You will have to unseal OpenBao manually after its next restart." >&2
	echo "omen: $shares_file was kept, in case you reinstall omen." >&2
	echo "omen: Until you delete that file, anyone who steals this machine can unseal OpenBao." >&2
fi
if [ "$1" = purge ]; then
	units=/etc/systemd/system
	rm -f /var/lib/omen/.auto-unseal.json.new-* "$units"/omen-auto-unseal.service.d/.openbao.conf.new-* # temporary files of an interrupted setup
	rm -f "$shares_file" "$units"/*.service.wants/omen-auto-unseal.service "$units/omen-auto-unseal.service.d/openbao.conf"
	rm -f "$units/timers.target.wants/omen-status.timer" "$units/timers.target.wants/omen-backup.timer" # the snapshots stay
	rm -f "$units/timers.target.wants/omen-audit-log.timer" /var/lib/omen-status/alert-failed /var/lib/omen-status/had-hosts
	rm -f /var/lib/omen-status/heartbeat-failed /var/lib/omen-status/restore-test-failed
	rm -f /var/lib/omen/audit-directory.json /var/lib/omen/backup-changes.json
	rm -f /var/lib/omen/applied-fleets.json /var/lib/omen-checksums/*.sha256
	rm -f "$units/omen-audit-log.service.d/openbao-user.conf"
	for dir in /var/lib/omen /var/lib/omen-status /var/lib/omen-checksums "$units/omen-auto-unseal.service.d" "$units/omen-audit-log.service.d"; do
		[ ! -d "$dir" ] || rmdir --ignore-fail-on-non-empty "$dir"
	done
fi

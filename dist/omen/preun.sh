# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
if [ "$1" -eq 0 ] && [ -e /var/lib/omen/auto-unseal.json ] && [ -d /run/systemd/system ]; then
	systemctl stop omen-auto-unseal.service || :
fi
if [ "$1" -eq 0 ] && [ -e /etc/omen/status.env ] && [ -d /run/systemd/system ]; then
	systemctl disable --now omen-status.timer || :
fi
if [ "$1" -eq 0 ] && [ -e /etc/omen/backup.env ] && [ -d /run/systemd/system ]; then
	systemctl disable --now omen-backup.timer || :
fi
if [ "$1" -eq 0 ] && [ -L /etc/systemd/system/timers.target.wants/omen-audit-log.timer ] && [ -d /run/systemd/system ]; then
	systemctl disable --now omen-audit-log.timer || :
	echo "omen: Nothing limits the size of OpenBao's audit log in /var/log/openbao any more. A full disk stops OpenBao." >&2
fi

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

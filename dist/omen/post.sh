#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Do not start the unit here. It would unseal an OpenBao that an operator has sealed on purpose.
set -e

# The reload gives a running site the new units, and the drop-in for openbao.service. It restarts nothing.
if [ -d /run/systemd/system ] && { [ -e /var/lib/omen/auto-unseal.json ] || [ -d /etc/omen ] || [ -d /etc/openbao ]; }; then
	# A failed reload must not fail the installation.
	systemctl --system daemon-reload >/dev/null || true
fi
# systemd starts this timer together with the backup's, which on a running site has already started.
if [ -d /run/systemd/system ] && [ -e /etc/omen/backup.env ] && systemctl is-active --quiet omen-backup.timer; then
	# A site may have masked the timer.
	systemctl start omen-backup-changes.timer 2>/dev/null || true
fi

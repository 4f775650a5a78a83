#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
set -e

if [ "$1" = remove ] && [ -e /var/lib/omen/auto-unseal.json ] && [ -d /run/systemd/system ]; then
	# A unit that cannot be stopped must not prevent the removal.
	deb-systemd-invoke stop omen-auto-unseal.service >/dev/null || true
fi
if [ "$1" = remove ] && [ -e /etc/omen/status.env ] && [ -d /run/systemd/system ]; then
	# A timer that cannot be stopped must not prevent the removal.
	deb-systemd-invoke stop omen-status.timer >/dev/null || true
fi
if [ "$1" = remove ] && [ -e /etc/omen/backup.env ] && [ -d /run/systemd/system ]; then
	# A timer that cannot be stopped must not prevent the removal.
	deb-systemd-invoke stop omen-backup.timer >/dev/null || true
fi
if [ "$1" = remove ] && [ -L /etc/systemd/system/timers.target.wants/omen-audit-log.timer ] && [ -d /run/systemd/system ]; then
	# A timer that cannot be stopped must not prevent the removal.
	deb-systemd-invoke stop omen-audit-log.timer >/dev/null || true
	echo "omen: Nothing limits the size of OpenBao's audit log in /var/log/openbao any more. A full disk stops OpenBao." >&2
fi

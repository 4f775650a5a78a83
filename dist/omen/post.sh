#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# The unit is not started here: that would open an OpenBao that somebody has sealed on purpose.
set -e

if [ -e /var/lib/omen/auto-unseal.json ] && [ -d /run/systemd/system ]; then
	# A failed reload must not fail the installation.
	systemctl --system daemon-reload >/dev/null || true
fi

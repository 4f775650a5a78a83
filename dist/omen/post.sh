#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Do not start the unit here. It would unseal an OpenBao that an operator has sealed on purpose.
set -e

if [ -e /var/lib/omen/auto-unseal.json ] && [ -d /run/systemd/system ]; then
	# A failed reload must not fail the installation.
	systemctl --system daemon-reload >/dev/null || true
fi

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Earlier packages shipped a script that publishes updates. Hosts that use its repository have no other
# apt source, so a site that still runs it keeps it. restore-updates.sh puts it back after the upgrade.
set -e

updates=/usr/share/omen/updates
if [ -e "$updates/omen-updates.sh" ] &&
	grep -RqsF --devices=skip "$updates/omen-updates.sh" /etc/systemd/system /usr/local/lib/systemd/system /etc/cron* /var/spool/cron; then
	mkdir -p "$updates.kept"
	cp -p "$updates"/omen-updates.* "$updates.kept/"
fi

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
#
# Saves a backup in the current directory. This script sends the alert, so that a crash of omen or a
# timeout of the unit is reported too.
#
# OMEN_BACKUP_COPY  a program that copies a file to another machine. It gets the file's path.
# OMEN_ALERT        a program that reports a failure. It gets the variables of an alarm command.
set -eu
umask 077

report_failure() {
	if [ -n "${OMEN_ALERT-}" ]; then
		OMEN_HOST=$(uname -n) OMEN_LEVEL=critical OMEN_KIND=backup OMEN_CERTIFICATE='' \
			OMEN_REASON='the backup has failed; for the cause, run: journalctl -u omen-backup' "$OMEN_ALERT"
	fi
}

trap report_failure EXIT
trap 'exit 1' INT TERM
omen backup run --copy="${OMEN_BACKUP_COPY-}"
trap - EXIT

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
#
# Saves a backup in the current directory. This script sends the alert, so that a crash of omen or a
# timeout of the unit is reported too.
#
# OMEN_BACKUP_COPY  an scp target, or a program that copies a file to another machine. It gets the file's path.
# OMEN_ALERT        a mail address, url-file:FILE, or a program that gets the variables of an alarm command
set -eu
umask 077

report_failure() {
	OMEN_HOST=$(uname -n)
	export OMEN_HOST OMEN_LEVEL=critical OMEN_KIND=backup OMEN_CERTIFICATE=''
	export OMEN_REASON='the backup has failed; for the cause, run: journalctl -u omen-backup'
	case ${OMEN_ALERT-} in
	'') ;;
	/* | ./*) "$OMEN_ALERT" ;;
	*:* | *@*) omen job alert --to="$OMEN_ALERT" ;;
	*) "$OMEN_ALERT" ;;
	esac
}

trap report_failure EXIT
trap 'exit 1' INT TERM
omen backup run --copy="${OMEN_BACKUP_COPY-}"
trap - EXIT

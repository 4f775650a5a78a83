# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
#
# Saves a snapshot of OpenBao in the current directory, and keeps two weeks of snapshots. It stops at
# the first error, so it deletes old snapshots only after it has saved a new one.
#
# OMEN_BACKUP_COPY  a program that copies the snapshot to another machine. It gets the file's path.
# OMEN_ALERT        a program that reports a failure. It gets the variables of an alarm command.
set -eu
umask 077

report_failure() {
	rm -f incomplete
	if [ -n "${OMEN_ALERT-}" ]; then
		OMEN_HOST=$(uname -n) OMEN_LEVEL=critical OMEN_KIND=backup OMEN_CERTIFICATE='' \
			OMEN_REASON='the backup of OpenBao has failed; for the cause, run: journalctl -u omen-backup' "$OMEN_ALERT"
	fi
}

# On storage without snapshots, OpenBao's own error is only "unsupported path".
explain_storage() {
	storage=$(bao status -format=json | sed -n 's/.*"storage_type": *"\([a-z0-9_]*\)".*/\1/p')
	case $storage in
	raft | '') return ;;
	esac
	echo "omen-backup: error: OpenBao's storage type is $storage, but only integrated storage (Raft) has snapshots" >&2
	echo 'omen-backup: hint: see "Back up without Raft" in /usr/share/doc/omen/docs/outages.md' >&2
}

trap report_failure EXIT
trap 'exit 1' INT TERM

snapshot=$PWD/openbao-$(date -u +%Y%m%dT%H%M%SZ).snap
bao token renew >/dev/null
bao operator raft snapshot save incomplete || {
	status=$?
	explain_storage
	exit "$status"
}
sync incomplete
mv incomplete "$snapshot"
if [ -n "${OMEN_BACKUP_COPY-}" ]; then
	"$OMEN_BACKUP_COPY" "$snapshot"
fi
find . -maxdepth 1 -regextype posix-extended -regex '\./openbao-[0-9]{8}T[0-9]{6}Z\.snap' -mtime +13 -delete
trap - EXIT

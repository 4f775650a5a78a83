# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
#
# Usage: limit-audit-log.sh DIRECTORY
#
# omen-audit-log.service runs this file as OpenBao's user. It rotates audit.log at a tenth of the limit, and deletes the
# oldest rotated files to stay below the limit. It touches no other file. The unit's next command creates a missing
# directory, and makes OpenBao open the next audit.log.
#
# OMEN_AUDIT_LOG_MB  the limit. The default is 1024, or a tenth of the file system if that is less.
set -eu
umask 077
[ -d "$1" ] || exit 0
cd "$1"

case ${OMEN_AUDIT_LOG_MB-} in
'')
	limit=$(($(stat --file-system --format='%b * %S' .) / 10))
	if [ "$limit" -le 0 ] || [ "$limit" -gt $((1024 << 20)) ]; then limit=$((1024 << 20)); fi
	;;
0* | *[!0-9]* | ??????????*)
	echo "OMEN_AUDIT_LOG_MB must be a number from 1 to 999999999" >&2
	exit 1
	;;
*) limit=$((OMEN_AUDIT_LOG_MB << 20)) ;;
esac

# list_rotated prints the rotated files, oldest first. Their numbers keep that order even if the clock is set back.
list_rotated() { find . -maxdepth 1 -type f -regextype posix-extended -regex '\./audit-[1-9][0-9]*\.log(\.gz)?' -printf '%f\n' | sort -V; }

size() { stat --format=%s "$1" 2>/dev/null || echo 0; }

rotate() {
	last=$(list_rotated | tail -n 1 | tr -cd 0-9)
	mv audit.log "audit-$((${last:-0} + 1)).log"
}

# delete_oldest leaves room for audit.log to reach its size for rotation.
delete_oldest() {
	total=$((limit / 10))
	for file in $(list_rotated | tac); do
		total=$((total + $(size "$file")))
		if [ "$total" -gt "$limit" ]; then
			rm "$file"
			echo "deleted $file, to keep the audit log below $((limit >> 20)) MB"
		fi
	done
}

compress() {
	for file in $(list_rotated); do
		case $file in *.log) gzip --force "$file" ;; esac
	done
}

# OpenBao writes to a rotated file until it has created the next audit.log. A full disk must not prevent the deletion.
status=0
if [ -e audit.log ]; then
	compress || status=1
	if [ "$(size audit.log)" -ge $((limit / 10)) ]; then rotate; fi
fi
delete_oldest
exit "$status"

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables

# shellcheck source=/dev/null
. "$share/setup/safeguards.sh"

by_hand="See \"Set up monitoring and alerts\" in $docs/monitoring.md"
profile=/etc/profile.d/openbao.sh
is_portable=yes # it needs only systemd

usage() {
	cat <<END
Usage: omen-setup protect [--alert PROGRAM] [--copy PROGRAM]

Tests your two programs, and gives them to this machine's timers. It also turns
on whatever the machine lacks, and keeps your own units, tokens and files:

  With OpenBao              the nightly backup, the fleet check, the audit log,
                            password logins and the policy bao-admin
  With Keylime's servers    the nightly backup
  With neither              the fleet check

Run it as root, logged in to OpenBao with an administrator's token.

Options:
  --alert PROGRAM   Sends an alert. It gets OMEN_LEVEL, OMEN_KIND, OMEN_HOST and
                    OMEN_REASON in its environment.
  --copy PROGRAM    Copies a file of the backup to another machine. It gets the
                    file's path as its argument.

Example:
  omen-setup protect --alert /usr/local/bin/omen-alert --copy /usr/local/bin/omen-copy
END
}

check_arguments() {
	alert='' copy=''
	while [ $# != 0 ]; do
		case $1 in
		--alert=?*) alert=${1#*=} ;;
		--copy=?*) copy=${1#*=} ;;
		--alert | --copy)
			[ -n "${2-}" ] || die_with_usage
			if [ "$1" = --alert ]; then alert=$2; else copy=$2; fi
			shift
			;;
		*) die_with_usage ;;
		esac
		shift
	done
}

call_bao() { "$@"; }

# others_can_change PATH succeeds if another user owns the path, or may write to it and it lacks the sticky bit.
others_can_change() {
	[ -n "$(find -H "$1" -maxdepth 0 \( ! -user root -o ! -perm -1000 \( -perm -0002 -o -perm -0020 ! -group root \) \))" ]
}

# check_owners PATH ends the command if a user other than root can change the path, or a directory above it.
check_owners() {
	part=$1
	while [ -n "$part" ]; do
		if others_can_change "$part"; then
			die "the timers run $1 as root, but another user can change $part" "keep the program in a directory that only root can change, such as /usr/local/bin"
		fi
		part=${part%/*}
	done
}

# find_program PROGRAM sets program to an absolute path, which needs no quoting anywhere.
find_program() {
	case $1 in
	*[!A-Za-z0-9/._+-]*) die "a program's path may have only letters, digits and the characters /._+-" "put a command with arguments into a script" ;;
	*/*) program=$1 ;;
	*) program=$(command -v -- "$1") || die "$1 is not in PATH" ;;
	esac
	program=$(realpath --canonicalize-missing --no-symlinks -- "$program")
	case $program in *[!A-Za-z0-9/._+-]*) die "the path of $1 may have only letters, digits and the characters /._+-" ;; esac
	[ -f "$program" ] || die "$program is not a file"
	[ -x "$program" ] || die "$program is not executable"
	check_owners "$program"
	check_owners "$(realpath "$program")"
}

check_machine() {
	if systemctl is-enabled --quiet openbao.service 2>/dev/null; then
		runs_openbao || die "openbao.service is enabled, but does not run" "start and unseal OpenBao, and run the same command again"
	fi
	has_backup=true has_fleet_check=true
	if runs_openbao; then
		has_raft || has_backup=false
	elif has_keylime_servers; then
		has_fleet_check=false
	else
		has_backup=false
	fi
	[ -z "$copy" ] || $has_backup || die "this machine has no backup to copy" "the backup needs openbao.service with Raft storage, or Keylime's servers. Leave out --copy"
	if $has_backup; then check_unit omen-backup.service "$backup_settings"; fi
	if $has_fleet_check; then check_unit omen-status.service "$status_settings"; fi
}

# check_unit UNIT FILE refuses a site's own unit that would never see the programs.
check_unit() {
	[ -z "$alert$copy" ] || systemctl show --property=EnvironmentFiles "$1" | grep -qF "=$2 " ||
		die "$1 is masked, or is your own unit and does not read $2" "to see the unit, run: systemctl cat $1"
}

# set_variable FILE NAME VALUE keeps the file's other lines.
set_variable() {
	awk "!/^[ \t]*$2[ \t]*=/" "$1" >"$work/settings"
	printf '%s=%s\n' "$2" "$3" >>"$work/settings"
	rewrite "$1" <"$work/settings"
}

# set_alert tests the program with the limits of the timers' units, which a test in root's shell would miss.
set_alert() {
	echo "Sending a test alert."
	systemd-run --quiet --collect --unit=omen-alert-test --service-type=oneshot \
		--property=TimeoutStartSec=30 --property=KillMode=process --property=ProtectSystem=full --property=ProtectHome=read-only \
		--setenv=OMEN_LEVEL=warning --setenv=OMEN_KIND=test --setenv=OMEN_HOST="$(uname -n)" --setenv=OMEN_CERTIFICATE= \
		--setenv=OMEN_REASON='omen-setup protect has sent this test' "$alert" ||
		die "the alert program $alert has failed, and was not saved" \
			"it has 30 seconds, and cannot write to /etc, /usr, /home or /root. For its output, run: journalctl -u omen-alert-test.service"
	if $has_backup; then set_variable "$backup_settings" OMEN_ALERT "$alert"; fi
	if $has_fleet_check; then set_variable "$status_settings" OMEN_ALERT "$alert"; fi
	echo "The alert program has succeeded. Check that the alert has reached you."
}

# set_copy tests the program with a real backup.
set_copy() {
	echo "Taking a backup, and copying it."
	cp "$backup_settings" "$work/backup.env"
	set_variable "$backup_settings" OMEN_BACKUP_COPY "$copy"
	systemctl reset-failed omen-backup.service 2>/dev/null || true # fails if the unit has never run
	if ! systemctl start omen-backup.service 2>/dev/null; then
		rewrite "$backup_settings" <"$work/backup.env"
		die "the backup or its copy has failed, so $copy was not saved" \
			"the program cannot write to /etc, /usr, /home or /root. For the cause, run: journalctl -u omen-backup.service"
	fi
	echo "The copy program has succeeded. Check that the other machine has the newest files of /var/lib/omen-backup."
}

run() {
	exec 9>/run/omen-setup.lock
	flock --nonblock 9 || die "another omen-setup is running"
	if [ -n "$alert" ]; then
		find_program "$alert"
		alert=$program
	fi
	if [ -n "$copy" ]; then
		find_program "$copy"
		copy=$program
	fi
	# sudo drops the variables of the profile.
	# shellcheck source=/dev/null
	if [ -z "${BAO_ADDR-}${VAULT_ADDR-}" ] && [ -e "$profile" ]; then . "$profile"; fi
	check_machine
	enable_safeguards
	[ -z "$alert" ] || set_alert
	[ -z "$copy" ] || set_copy
}

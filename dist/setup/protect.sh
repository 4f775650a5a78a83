# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables

program_limits='cannot write to /etc, /usr, /home or /root'

protect_prepare() {
	by_hand="See \"Set up monitoring and alerts\" in $docs/monitoring.md"
	bao_caller='env' # the operator's shell has the address and the token
	is_portable=yes # it needs only systemd
}

protect_usage() {
	cat <<END
Usage: omen-setup protect [--alert TARGET] [--copy TARGET] [--heartbeat URL]

Turns on whatever this machine lacks, and keeps your own units, tokens and files:

  With OpenBao              the nightly backup, the fleet check, the audit log,
                            password logins and the policy bao-admin
  With Keylime's servers    the nightly backup
  With neither              the fleet check

OpenBao refuses every request that it cannot write to its audit log.

The command saves each option only after a test. It ends by running each job
once, and exits with 1 if a job cannot do its work. Run it as root, logged in to
OpenBao with an administrator's token.

Options:
  --alert TARGET    Send alerts to a mail address, or by POST to a URL, or run a
                    program with OMEN_LEVEL, OMEN_KIND, OMEN_HOST and OMEN_REASON
                    in its environment.
  --copy TARGET     Copy each file of the backup to the scp target HOST:DIRECTORY,
                    or run a program with the file's path as its argument.
  --heartbeat URL   Request this URL after each fleet check, so that an outside
                    service notices if this machine dies. "none" turns that off.

For a URL with a token, pass "-", and enter the URL on standard input. With two
such options, the alert's URL comes first.

Example:
  omen-setup protect --alert ops@example.test --copy backup.example.test:omen-backups --heartbeat -
END
}

protect_check_arguments() {
	unset alert heartbeat # they would stay exported if the caller had exported them
	alert='' copy='' heartbeat=''
	while [ $# != 0 ]; do
		case $1 in
		--*=*) set_option "${1%%=*}" "${1#*=}" ;;
		*)
			set_option "$1" "${2-}"
			shift
			;;
		esac
		shift
	done
}

set_option() {
	[ -n "$2" ] || die_with_usage
	case $1 in
	--alert) alert=$2 ;;
	--copy) copy=$2 ;;
	--heartbeat) heartbeat=$2 ;;
	*) die_with_usage ;;
	esac
}

find_targets() {
	if [ -n "$alert" ]; then
		find_alert_target "$alert"
		alert=$target
	fi
	if [ -n "$heartbeat" ]; then
		find_heartbeat_target "$heartbeat"
		heartbeat=$target
	fi
	if [ -n "$copy" ]; then
		find_copy_target "$copy"
		copy=$target
	fi
}

check_machine_to_protect() {
	if systemctl is-enabled --quiet openbao.service 2>/dev/null; then
		systemctl is-active --quiet openbao.service ||
			die "openbao.service is enabled, but does not run" "start and unseal OpenBao, and run the same command again"
	fi
	describe_machine
	has_backup=true has_fleet_check=true
	if $runs_openbao; then
		has_raft || has_backup=false
	elif $runs_keylime; then
		has_fleet_check=false
	else
		has_backup=false
	fi
	[ -z "$copy" ] || $has_backup || die "this machine has no backup to copy" "the backup needs OpenBao with Raft storage, or Keylime's servers. Leave out --copy"
	[ "${heartbeat:-none}" = none ] || $has_fleet_check ||
		die "this machine has no fleet check, which would send the heartbeat" "the check on OpenBao's machine watches this one. Leave out --heartbeat"
	if $has_backup && [ -n "$alert$copy" ]; then check_unit omen-backup.service "$backup_settings"; fi
	if $has_fleet_check && [ -n "$alert$heartbeat" ]; then check_unit omen-status.service "$status_settings"; fi
}

# check_unit UNIT FILE refuses a site's own unit that would never see the settings.
check_unit() {
	systemctl show --property=EnvironmentFiles "$1" | grep -qF "=$2 " ||
		die "$1 is masked, or is your own unit and does not read $2" "to see the unit, run: systemctl cat $1"
}

# print_with_variable FILE NAME VALUE keeps the file's other lines.
print_with_variable() {
	awk "!/^[ \t]*$2[ \t]*=/" "$1"
	printf '%s=%s\n' "$2" "$3"
}

# set_variable FILE NAME VALUE
set_variable() {
	print_with_variable "$@" >"$work/settings"
	rewrite "$1" <"$work/settings"
}

# save_target NAME TARGET VARIABLE FILE... saves a target in the files. A URL goes to /etc/omen/NAME.url.
save_target() {
	url_file=/etc/omen/$1.url value=$2 variable=$3
	if [ -e "$trial/$1.url" ]; then
		put 0600 "$url_file" <"$trial/$1.url"
		value=url-file:$url_file
	fi
	shift 3
	for file; do set_variable "$file" "$variable" "$value"; done
	grep -qsF "url-file:$url_file" "$status_settings" "$backup_settings" || rm -f "$url_file"
}

# die_after_trial MESSAGE [HINT]
die_after_trial() {
	print_output
	die "$@"
}

set_alert() {
	set --
	if $has_fleet_check; then set -- "$status_settings"; fi
	if $has_backup; then set -- "$@" "$backup_settings"; fi
	echo "Sending a test alert."
	if ! try_alert "$alert" "$1"; then
		case $alert in
		/*) die_after_trial "the alert program $alert has failed, and was not saved" "it has 30 seconds, and $program_limits" ;;
		*) die_after_trial "the test alert has failed, so its target was not saved" ;;
		esac
	fi
	save_target alert "$alert" OMEN_ALERT "$@"
	rm -f "$lost_alert"
	echo "The test alert was sent. Check that it has reached you."
}

set_heartbeat() {
	if [ "$heartbeat" != none ]; then
		echo "Sending a heartbeat."
		try_heartbeat "$heartbeat" || die_after_trial "the heartbeat has failed, so its URL was not saved"
		echo "The heartbeat was sent. Check that your service shows it."
	fi
	save_target heartbeat "$heartbeat" OMEN_HEARTBEAT "$status_settings"
	rm -f "$lost_heartbeat"
}

# set_copy tests the target with a real backup.
set_copy() {
	echo "Taking a backup, and copying it."
	print_with_variable "$backup_settings" OMEN_BACKUP_COPY "$copy" >"$work/trial.env"
	if ! try_backup "$work/trial.env"; then
		report_failure "the backup or its copy has failed, so $copy was not saved"
		case $copy in /*) echo "omen-setup: hint: the program $program_limits" >&2 ;; esac
		return
	fi
	set_variable "$backup_settings" OMEN_BACKUP_COPY "$copy"
	echo "The backup was copied. Check that the other machine has the newest files of /var/lib/omen-backup."
}

# report_failure MESSAGE lets the remaining jobs run.
report_failure() {
	print_output
	echo "omen-setup: error: $1. For its whole log, run: journalctl -u $started_unit" >&2
	has_failed=true
}

# run_jobs runs the fleet check last, because it reports the failures of the other jobs.
run_jobs() {
	has_failed=false
	if [ -e "$failed_test" ]; then
		describe_machine
		[ -n "$alert" ] || try_saved_alerts || report_failure "the test alert has failed"
		[ -n "$heartbeat" ] || try_saved_heartbeat || report_failure "the heartbeat has failed"
	fi
	if is_on omen-audit-log.timer; then
		run_job omen-audit-log.service || report_failure "the audit log's job has failed"
	fi
	if [ -n "$copy" ]; then
		set_copy
	elif is_on omen-backup.timer; then
		echo "Taking a backup."
		run_job omen-backup.service || report_failure "the backup has failed"
	fi
	$has_failed || rm -f "$failed_test"
	if is_on omen-status.timer; then
		echo "Running the fleet check."
		try_fleet_check || report_failure "the fleet check cannot do its work"
	fi
	# "omen status" learns the result of Keylime's machine from its report, which otherwise follows within an hour.
	if $runs_keylime && ! $runs_openbao; then omen-agent report >/dev/null 2>&1 || true; fi
	! $has_failed || exit 1
	echo "Each job has done its work."
}

protect_run() {
	exec 9>/run/omen-setup.lock
	flock --nonblock 9 || die "another omen-setup is running"
	begin_trial
	find_targets
	# sudo drops the variables of the profile.
	# shellcheck source=/dev/null
	if [ -z "${BAO_ADDR-}${VAULT_ADDR-}" ] && [ -e "$profile" ]; then . "$profile"; fi
	check_machine_to_protect
	enable_safeguards
	if $has_backup && $runs_keylime; then prepare_keylime_backup; fi
	[ -z "$alert" ] || set_alert
	if [ -n "$heartbeat" ] && $has_fleet_check; then set_heartbeat; fi
	run_jobs
}

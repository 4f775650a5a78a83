# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables
#
# These functions run the timers' jobs, and test a setting before it is saved. Until then, the setting exists only
# below /run. Each test has the limits of the timers' units, which a test in root's shell would miss.

trial=/run/omen-setup-trial
trial_drop_in=/run/systemd/system/omen-backup.service.d/omen-setup-trial.conf
lost_alert=/var/lib/omen-status/alert-failed
lost_heartbeat=/var/lib/omen-status/heartbeat-failed
failed_test=/var/lib/omen-status/restore-test-failed # "omen status" reports it

begin_trial() {
	remove_trial # of a run that was killed
	has_trial=yes
	install -d -m 0700 "$trial"
}

remove_trial() {
	rm -rf "$trial"
	remove_trial_drop_in
}

remove_trial_drop_in() {
	[ -e "$trial_drop_in" ] || return 0
	rm "$trial_drop_in"
	systemctl daemon-reload
}

# start_unit UNIT COMMAND... runs a command that starts the unit. After a failure, print_output shows the reason.
start_unit() {
	started_unit=$1 started_at=$(date +%s)
	shift
	"$@" 2>/dev/null
}

print_output() {
	journalctl --sync 2>/dev/null || true # without a journal, the error names only the unit
	journalctl --quiet --output=cat --since="@$started_at" _SYSTEMD_UNIT="$started_unit" 2>/dev/null | tail -n 10 >&2
}

run_like_timer() {
	systemd-run --quiet --collect --service-type=oneshot --property=KillMode=process --property=ProtectSystem=full --property=ProtectHome=read-only "$@"
}

# try_alert TARGET SETTINGS sends a test alert. A job's settings may name a proxy, which only omen gets.
try_alert() {
	case $1 in
	/*) set -- --property=TimeoutStartSec=30 "$1" ;;
	*:* | *@*) set -- --property=EnvironmentFile="-$2" "$(command -v omen)" job alert --to="$1" ;;
	*) set -- --property=TimeoutStartSec=30 "$1" ;;
	esac
	start_unit omen-alert-test.service run_like_timer --unit=omen-alert-test \
		--setenv=OMEN_LEVEL=warning --setenv=OMEN_KIND=test --setenv=OMEN_HOST="$(uname -n)" --setenv=OMEN_CERTIFICATE= \
		--setenv=OMEN_REASON='omen-setup has sent this test' "$@"
}

# try_saved_alerts tests each target that describe_machine has found in the jobs' settings.
try_saved_alerts() {
	try_saved_alert "$(described status_alert)" "$status_settings" || return
	[ "$(described backup_alert)" = "$(described status_alert)" ] || try_saved_alert "$(described backup_alert)" "$backup_settings"
}

try_saved_alert() {
	[ -n "$1" ] || return 0
	echo "Sending a test alert. Check that it reaches you."
	try_alert "$@"
}

# try_heartbeat TARGET
try_heartbeat() {
	start_unit omen-heartbeat-test.service run_like_timer --unit=omen-heartbeat-test \
		--property=EnvironmentFile="-$status_settings" "$(command -v omen)" job heartbeat --to="$1"
}

try_saved_heartbeat() {
	case $(described heartbeat) in '' | none) return 0 ;; esac
	echo "Sending a heartbeat."
	try_heartbeat "$(described heartbeat)"
}

is_idle() { ! systemctl show --value --property=ActiveState "$1" | grep -q activating; }

# await_idle UNIT lets a run of the timer finish. "systemctl start" would join that run, which has the old settings.
await_idle() {
	is_idle "$1" && return
	echo "Waiting for the running $1."
	await 3700 is_idle "$1" || die "$1 does not finish"
}

# run_job UNIT
run_job() {
	await_idle "$1"
	systemctl reset-failed "$1" 2>/dev/null || true # fails if the unit has never run
	start_unit "$1" systemctl start "$1"
}

# try_backup FILE [NAME=VALUE...] runs the backup with the settings in a file, and with further variables. The job
# sees the file in place of its own, so that its archive has the settings. The unit deletes them all, so no later
# run uses them if this command is killed.
try_backup() {
	mkdir -p "${trial_drop_in%/*}"
	cat >"$trial_drop_in" <<END || die "cannot prepare the test of the backup"
[Service]
EnvironmentFile=-$trial/backup.env
EnvironmentFile=-$trial/variables.env
BindReadOnlyPaths=-$trial/backup.env:$backup_settings
ExecStopPost=+/bin/rm -f $trial/backup.env $trial/variables.env
END
	systemctl daemon-reload || die "cannot prepare the test of the backup"
	await_idle omen-backup.service
	install -m 0600 "$1" "$trial/backup.env" || die "cannot prepare the test of the backup"
	shift
	printf '%s\n' "$@" >"$trial/variables.env"
	trial_status=0
	run_job omen-backup.service || trial_status=$?
	remove_trial_drop_in
	return "$trial_status"
}

has_findings() { [ "$(systemctl show --value --property=ExecMainStatus omen-status.service)" = 10 ]; }

# try_fleet_check succeeds if the check has reached a result, and has sent whatever it had to send.
try_fleet_check() {
	run_job omen-status.service && return
	has_findings || return 1
	[ ! -e "$lost_alert" ] && [ ! -e "$lost_heartbeat" ] || return 1
	echo "The fleet check works, and has findings. To see them, run: omen status"
}

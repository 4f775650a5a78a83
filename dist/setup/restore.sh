# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables
#
# "omen restore" checks the backup and puts its files back. This file installs Keylime and turns on the timers, with
# the functions of the other commands.

keylime_marker=/var/lib/omen-restore/keylime-installed

restore_prepare() {
	by_hand="See \"Restore by hand\" in $docs/reference/restore.md"
	bao_caller=call_restored_bao
}

restore_usage() {
	cat <<END
Usage: omen-setup restore [--in-place | --rehearse] [--yes] FILE [NAME]

Brings a lost machine back, on a new machine that has its host name, the
packages and the backup. FILE is the backup's .zip or .snap file. Keep the two
in one directory. The command asks for the original unseal keys and for an
administrator's login, and then for a confirmation. It gives the jobs new
tokens, and tests the alert, the backup's copy and the heartbeat.

A machine without OpenBao needs no unseal key. Set BAO_ADDR and BAO_CACERT for
it. A snapshot without a .zip file needs NAME, the DNS name at which your hosts
reach OpenBao, unless you have put OpenBao's configuration back.

Options:
  --in-place   On the machine that has made the backup, replace only OpenBao's
               storage. The present storage is moved aside.
  --rehearse   Check that the backup and your keys work, and change nothing.
               OpenBao may be running on this machine.
  --yes        Do not ask for confirmation

Example:
  omen-setup restore omen-bao-20270108T023000Z.zip
END
}

restore_check_arguments() {
	rehearse=false in_place=false yes=false backup='' name=''
	for argument; do
		case $argument in
		--rehearse) rehearse=true ;;
		--in-place) in_place=true ;;
		--yes | -y) yes=true ;;
		-* | '') die_with_usage ;;
		*)
			[ -z "$name" ] || die_with_usage
			if [ -z "$backup" ]; then backup=$argument; else name=$argument; fi
			;;
		esac
	done
	[ -n "$backup" ] || die_with_usage
	if $in_place && { $rehearse || [ -n "$name" ]; }; then die_with_usage; fi
	[ -z "$name" ] || check_name "$name"
}

# stop ends the command after omen has printed an error.
stop() {
	[ ! -e /var/lib/omen-restore/progress.json ] || exit 1
	trap - EXIT
	clean_up
	exit 1
}

fact() { sed -n "s/^$1=//p" "$work/facts"; }

is_fact() { [ "$(fact "$1")" = true ]; }

# call_omen ARGUMENT... passes on the operator's OpenBao only if this machine gets none of its own.
call_omen() {
	if is_fact has_openbao; then env -i HOME="$HOME" PATH="$PATH" omen "$@"; else omen "$@"; fi
}

has_packaged_config() { ! dpkg --verify openbao | grep -qF /etc/openbao/openbao.hcl; }

check_openbao_package() {
	[ "$(dpkg-query --show --showformat='${db:Status-Status}' openbao 2>/dev/null)" = installed ] || refuse "OpenBao's package is not installed"
	if $rehearse || $in_place; then return; fi
	! systemctl is-active --quiet openbao.service || refuse "OpenBao already runs"
	if ! is_fact is_plain; then
		has_packaged_config || die "/etc/openbao/openbao.hcl was edited, and the backup would replace it" "restore on a new machine"
	fi
}

check_keylime() {
	tag=$(fact tag)
	check_keylime_machine
	fetch_images
}

check_machine_to_restore() {
	if is_fact has_openbao; then
		check_openbao_package
	elif [ -z "${BAO_ADDR-}${VAULT_ADDR-}" ]; then
		die "this machine had no OpenBao, so the restore needs the site's" "set BAO_ADDR and BAO_CACERT, as on any machine that runs omen"
	fi
	if $rehearse || $in_place; then return; fi
	[ -z "$(fact tag)" ] || check_keylime
	if is_fact is_plain; then configure_openbao; fi
}

# configure_openbao gives a plain snapshot those files of "omen-setup openbao" that the operator has not put back.
configure_openbao() {
	if has_packaged_config || has_own_config; then
		name=${name:-$(name_in "$config")}
		[ -n "$name" ] || die "this snapshot has no .zip file next to it, and so lacks OpenBao's configuration" \
			"copy the omen-MACHINE-TIME.zip with the snapshot's time into the same directory. Only if you have none, put your own $config back, or add the DNS name at which your hosts reach OpenBao to the same command"
		if has_replaceable_certificate; then replace_certificate; fi
		share_certificate
		print_config | put 0644 "$config"
	fi
	name=$(name_in "$config")
	[ -n "$name" ] || return 0
	if is_free "$profile" </dev/null || is_own "$profile" print_profile; then print_profile | put 0644 "$profile"; fi
}

# restore_keylime starts the servers once, so that Podman fills their volume. They stay stopped until "omen apply",
# because without its certificates the verifier would give up on every host.
restore_keylime() {
	if [ -n "$(fact tag)" ] && [ ! -e "$keylime_marker" ]; then
		tag=$(fact tag)
		install_servers
		start_servers
		stop_servers
		: >"$keylime_marker"
	fi
	omen restore keylime
	systemctl daemon-reload
}

# call_restored_bao PROGRAM ARGUMENT... runs a program with the login that the operator has entered.
call_restored_bao() {
	env -i HOME="$HOME" PATH="$PATH" BAO_ADDR="$(fact address)" BAO_TLS_SERVER_NAME="$(fact server_name)" \
		BAO_CACERT="$(fact ca_file)" BAO_CONFIG_PATH=/dev/null BAO_TOKEN_PATH="$login_file" "$@"
}

# call_as_site PROGRAM ARGUMENT... runs a program with the profile's variables.
call_as_site() { env -i PATH="$PATH" sh -c '. /etc/profile.d/openbao.sh && exec "$@"' sh "$@"; }

# keep_login makes a restored profile name the file with root's login, unless it names one.
keep_login() {
	if [ ! -e "$profile" ]; then
		echo "To use root's login, set BAO_TOKEN_PATH=$login_file, besides your BAO_ADDR and BAO_CACERT."
	elif ! grep -q BAO_TOKEN_PATH "$profile"; then
		{ awk 1 "$profile" && print_token_path; } | rewrite "$profile"
	fi
}

restore_safeguards() {
	# Keylime's servers may not be installed yet, so the backup says what this machine runs.
	runs_openbao=true runs_keylime=$(fact has_keylime)
	# New settings of the timers get the site's address, and not the loopback address of this command.
	if [ -e "$profile" ]; then
		[ -d /etc/omen ] || install -d -m 0700 /etc/omen
		store_connection call_as_site "$status_settings"
		store_connection call_as_site "$backup_settings"
	fi
	enable_safeguards
}

# resume_jobs needs no login, which a machine without OpenBao no longer has.
resume_jobs() {
	[ -e "$backup_settings" ] || put 0600 "$backup_settings" </dev/null
	enable_timer omen-backup.timer
	[ ! -e /etc/omen/status.token ] || enable_timer omen-status.timer
}

# renew_credentials replaces the tokens and keys that the restored storage lacks, and turns on nothing.
renew_credentials() {
	[ ! -e /etc/omen/status.token ] || store_status_token
	[ ! -e /etc/omen/backup.token ] || store_backup_token
	call_restored_bao omen backup setup
}

warn_of_test() {
	print_output
	echo "omen-setup: WARNING: $1 has failed. The restore goes on." >&2
	has_failed=true
}

# try_first_backup asks this machine's OpenBao, because the site's name may still lead to the lost machine.
try_first_backup() {
	echo "Taking a backup."
	if is_fact has_openbao; then set -- BAO_ADDR="$(fact address)" BAO_TLS_SERVER_NAME="$(fact server_name)"; fi
	try_backup "$backup_settings" "$@"
}

# test_safeguards records a failure first, so that an interrupted test does not count as passed.
test_safeguards() {
	put 0644 "$failed_test" </dev/null
	has_failed=false
	begin_trial
	describe_machine
	try_saved_alerts || warn_of_test "the test alert"
	if is_on omen-backup.timer; then try_first_backup || warn_of_test "the backup or its copy"; fi
	try_saved_heartbeat || warn_of_test "the heartbeat"
	$has_failed || rm "$failed_test"
}

# choose_login_file keeps the login in place only where root's profile already uses it.
choose_login_file() {
	login_file=/run/openbao-token
	if $in_place && ! grep -qsF "BAO_TOKEN_PATH=$login_file" "$profile"; then
		login_file=/run/omen-setup-token secret_file=/run/omen-setup-token
	fi
}

restore_run() {
	exec 9>/run/omen-setup.lock
	flock --nonblock 9 || die "another omen-setup is running"
	server_user=openbao
	if $in_place; then server_user=$(openbao_user); fi
	set -- --rehearse="$rehearse" --in-place="$in_place" --server-user="$server_user"
	echo "Checking the backup."
	omen restore check "$@" -- "$backup" >"$work/facts" || stop
	if [ -n "$name" ] && ! is_fact is_plain; then die "this backup has OpenBao's configuration, so leave out the name $name"; fi
	is_fact has_begun || check_machine_to_restore
	choose_login_file
	call_omen restore begin "$@" --yes="$yes" --token-file="$login_file" -- "$backup" >"$work/verified" || stop
	if $rehearse; then return; fi
	mv "$work/verified" "$work/facts"
	if $in_place; then
		renew_credentials
	elif is_fact has_openbao; then
		keep_login
		restore_keylime
		restore_safeguards
	else
		restore_keylime
		resume_jobs
	fi
	test_safeguards
	call_restored_bao omen restore finish
}

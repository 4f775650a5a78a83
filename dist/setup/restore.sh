# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables
# shellcheck source=/dev/null
#
# "omen restore" checks the backup and puts its files back. This file installs Keylime and turns on the timers, with
# the functions of the other commands.

. "$share/setup/openbao.sh"
. "$share/setup/keylime-servers.sh"

by_hand="See \"Restore by hand\" in $docs/outages.md"
tag='' # the backup names the tag, so this command takes no --tag
keylime_marker=/var/lib/omen-restore/keylime-installed

usage() {
	cat <<END
Usage: omen-setup restore [--rehearse] [--yes] FILE [NAME]

Brings a lost machine back, on a new machine that has its host name, the
packages and the backup. FILE is the backup's .zip or .snap file. Keep the two
in one directory. The command asks for the original unseal keys and for an
administrator's login, and then for a confirmation.

A machine without OpenBao needs no unseal key. Set BAO_ADDR and BAO_CACERT for
it. A snapshot without a .zip file needs NAME, the DNS name at which your hosts
reach OpenBao, unless you have put OpenBao's configuration back.

Options:
  --rehearse   Check that the backup and your keys work, and change nothing
  --yes        Do not ask for confirmation

Example:
  omen-setup restore omen-bao-20270108T023000Z.zip
END
}

check_arguments() {
	rehearse=false yes=false backup='' name=''
	for argument; do
		case $argument in
		--rehearse) rehearse=true ;;
		--yes | -y) yes=true ;;
		-* | '') die_with_usage ;;
		*)
			[ -z "$name" ] || die_with_usage
			if [ -z "$backup" ]; then backup=$argument; else name=$argument; fi
			;;
		esac
	done
	[ -n "$backup" ] || die_with_usage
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
	! systemctl is-active --quiet openbao.service || refuse "OpenBao already runs"
	if ! is_fact is_plain && ! $rehearse; then
		has_packaged_config || die "/etc/openbao/openbao.hcl was edited, and the backup would replace it" "restore on a new machine"
	fi
}

check_keylime() {
	tag=$(fact tag)
	check_keylime_machine
	fetch_images
}

check_new_machine() {
	if is_fact has_openbao; then
		check_openbao_package
	elif [ -z "${BAO_ADDR-}${VAULT_ADDR-}" ]; then
		die "this machine had no OpenBao, so the restore needs the site's" "set BAO_ADDR and BAO_CACERT, as on any machine that runs omen"
	fi
	if [ -n "$(fact tag)" ] && ! $rehearse; then check_keylime; fi
}

# configure_openbao gives a plain snapshot those files of "omen-setup openbao" that the operator has not put back.
configure_openbao() {
	if has_packaged_config || has_own_config; then
		name=${name:-$(name_in "$config")}
		[ -n "$name" ] || die "a plain snapshot lacks OpenBao's configuration" \
			"add the DNS name at which your hosts reach OpenBao to the same command, or put your own $config back first"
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

# call_bao PROGRAM ARGUMENT... runs a program with the login that the operator has entered.
call_bao() {
	if is_fact has_openbao; then
		env -i HOME="$HOME" PATH="$PATH" BAO_ADDR="https://127.0.0.1:$(fact port)" BAO_TLS_SERVER_NAME="$(fact server_name)" \
			BAO_CACERT="$(fact ca_file)" BAO_CONFIG_PATH=/dev/null BAO_TOKEN_PATH="$login_file" "$@"
	else
		env -u BAO_TOKEN -u VAULT_TOKEN BAO_CONFIG_PATH=/dev/null BAO_TOKEN_PATH="$login_file" "$@"
	fi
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
	runs_openbao=$(fact has_openbao) runs_keylime=$(fact has_keylime)
	# New settings of the timers get the site's address, and not the loopback address of this command.
	if is_fact has_openbao && [ -e "$profile" ]; then
		[ -d /etc/omen ] || install -d -m 0700 /etc/omen
		store_connection call_as_site "$status_settings"
		store_connection call_as_site "$backup_settings"
	fi
	enable_safeguards
}

print_next_steps() {
	echo "Next, make the lost machine's DNS names lead to this machine. No backup has SSH keys, so restore SSH access to and from it."
	if is_fact is_plain; then
		echo "If the lost machine ran Keylime's servers, install them with: omen-setup keylime-servers"
		echo "If the listener has a new certificate, hosts refuse it until you have run \"omen init\" and \"omen apply\"."
	fi
	echo "Then run \"omen apply --wait 10m\" with your fleet file. It sets up this machine's own host, and waits for the others."
}

run() {
	exec 9>/run/omen-setup.lock
	flock --nonblock 9 || die "another omen-setup is running"
	echo "Checking the backup."
	omen restore check --rehearse="$rehearse" -- "$backup" >"$work/facts" || stop
	if [ -n "$name" ] && ! is_fact is_plain; then die "this backup has OpenBao's configuration, so leave out the name $name"; fi
	if ! is_fact has_begun; then
		check_new_machine
		if is_fact is_plain && ! $rehearse; then configure_openbao; fi
	fi
	if is_fact has_openbao; then
		login_file=/run/openbao-token
	else
		# Keylime's servers face the network, so their machine keeps no administrator's token.
		login_file=/run/omen-setup-token secret_file=/run/omen-setup-token
	fi
	call_omen restore begin --rehearse="$rehearse" --yes="$yes" --token-file="$login_file" -- "$backup" >"$work/verified" || stop
	if $rehearse; then return; fi
	mv "$work/verified" "$work/facts"
	if is_fact has_openbao; then keep_login; fi
	restore_keylime
	restore_safeguards
	call_bao omen restore finish
	print_next_steps
}

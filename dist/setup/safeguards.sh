# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2154 # omen-setup.sh shares its variables
#
# enable_safeguards turns on what every site needs, and keeps what the site already has.

openbao_config=/etc/openbao/openbao.hcl
audit_directory=/var/log/openbao
audit_comment='# omen-setup has added this audit device, and omen-audit-log.timer limits the size of its log.'
status_settings=/etc/omen/status.env
backup_settings=/etc/omen/backup.env

# describe_machine sets runs_openbao and runs_keylime. It asks omen, whose backup and status use the same answer.
describe_machine() {
	omen job describe >"$work/machine" || die "cannot find out what this machine runs"
	runs_openbao=$(described runs_openbao)
	runs_keylime=$(described runs_keylime)
}

# described NAME prints a value that describe_machine has found.
described() { sed -n "s/^$1=//p" "$work/machine"; }

# rewrite FILE replaces the content of a site's file. It keeps the mode, and a symlink.
rewrite() { put "$(stat --dereference --format=%a "$1")" "$(realpath "$1")"; }

# call_bao PROGRAM ARGUMENT... runs a program with OpenBao's address and an administrator's token.
call_bao() { "$bao_caller" "$@"; }

# call_root_bao calls the root namespace, which alone has snapshots and audit devices.
call_root_bao() { call_bao env -u BAO_NAMESPACE -u VAULT_NAMESPACE "$@"; }

# ask_bao CALL ARGUMENT... writes a response to the work directory. A failure must not pass for an empty response.
ask_bao() {
	ask_call=$1
	shift
	"$ask_call" env BAO_FORMAT=json bao "$@" >"$work/response" 2>"$work/log" || die "bao $* has failed: $(cat "$work/log")" \
		"OpenBao must be unsealed, and root must be logged in with an administrator's token. Then run the same command again"
}

response_has() { grep -qF "$1" "$work/response"; }

# store_policy CALL NAME FILE keeps an existing policy.
store_policy() {
	ask_bao "$1" policy list
	response_has "\"$2\"" || ask_bao "$1" policy write "$2" "$3"
}

# is_token_accepted CALL FILE
is_token_accepted() {
	[ -s "$2" ] || return 1
	if tr -d '[:space:]' <"$2" | "$1" bao write auth/token/lookup token=- >/dev/null 2>"$work/log"; then return; fi
	grep -Eq '(bad|invalid) token' "$work/log" || die "cannot check the token in $2: $(cat "$work/log")"
	return 1
}

# store_token CALL FILE OPTION... creates a token that outlives the administrator's login. Its job renews it.
store_token() {
	token_call=$1 job_token=$2
	shift 2
	if is_token_accepted "$token_call" "$job_token"; then return; fi
	# The work directory is on disk, so the token goes straight to the place where it stays.
	(umask 077 && "$token_call" bao token create -orphan -period=720h -field=token "$@" >"$job_token.omen-setup") ||
		die "cannot create the token for $job_token"
	sync "$job_token.omen-setup"
	mv "$job_token.omen-setup" "$job_token"
}

# print_connection CALL prints the variables with which bao reaches OpenBao, in the form of an EnvironmentFile.
print_connection() {
	for variable in ADDR CACERT CAPATH CLIENT_CERT CLIENT_KEY TLS_SERVER_NAME NAMESPACE; do
		value=$("$1" printenv "BAO_$variable" || "$1" printenv "VAULT_$variable") || continue
		[ -n "$value" ] || continue
		case $variable in CA* | CLIENT_*) value=$(realpath --no-symlinks "$value") ;; esac
		printf 'BAO_%s=%s\n' "$variable" "$value"
	done
}

# store_connection CALL FILE keeps an existing file.
store_connection() { [ -e "$2" ] || print_connection "$1" | put 0600 "$2"; }

enable_timer() {
	case $(systemctl is-enabled "$1" 2>/dev/null) in
	masked*) echo "$1 is masked, and stays off." ;;
	*) systemctl enable --now --quiet "$1" ;;
	esac
}

is_on() { systemctl is-enabled --quiet "$1" 2>/dev/null; }

enable_logins() {
	store_policy call_root_bao bao-admin "$share/setup/bao-admin.hcl"
	ask_bao call_root_bao auth list
	response_has '"userpass/"' || ask_bao call_root_bao auth enable userpass
}

store_status_token() {
	store_policy call_bao omen-status "$share/setup/omen-status.hcl"
	store_token call_bao /etc/omen/status.token -no-default-policy -policy=omen-status
}

store_backup_token() {
	store_policy call_root_bao omen-backup "$share/backup/omen-backup.hcl"
	store_token call_root_bao /etc/omen/backup.token -policy=omen-backup
}

enable_fleet_check() {
	store_status_token
	store_connection call_bao "$status_settings"
	enable_timer omen-status.timer
}

has_raft() {
	ask_bao call_root_bao status
	response_has '"storage_type": "raft"'
}

enable_backup() {
	if $runs_openbao; then
		store_backup_token
		store_connection call_root_bao "$backup_settings"
	fi
	call_bao omen backup setup
	[ -e "$backup_settings" ] || put 0600 "$backup_settings" </dev/null
	enable_timer omen-backup.timer
}

print_audit_device() {
	cat <<END
$audit_comment
audit "file" "omen" {
  options {
    file_path            = "$audit_directory/audit.log"
    elide_list_responses = "true"
  }
}
END
}

has_own_audit_device() { grep -sq '^audit "file" "omen"' "$openbao_config"; }

openbao_user() { systemctl show --value --property=User openbao.service | grep . || echo root; }

# create_audit_directory must run before OpenBao is unsealed with a snapshot that names an audit device.
create_audit_directory() { [ -d "$audit_directory" ] || install -d -m 0700 -o "$(openbao_user)" -g "$(id -g "$(openbao_user)")" "$audit_directory"; }

# enable_size_limit runs the timer's job as OpenBao's user, which owns the directory.
enable_size_limit() {
	user_drop_in=/etc/systemd/system/omen-audit-log.service.d/openbao-user.conf
	if [ "$(openbao_user)" != openbao ] && [ ! -e "$user_drop_in" ]; then
		printf '[Service]\nUser=%s\n' "$(openbao_user)" | put 0644 "$user_drop_in"
		systemctl daemon-reload
	fi
	enable_timer omen-audit-log.timer
}

is_cluster() {
	if has_raft; then
		ask_bao call_root_bao operator raft list-peers
		[ "$(grep -c '"node_id"' "$work/response")" != 1 ]
	else
		response_has '"ha_enabled": true'
	fi
}

is_auditing() { call_root_bao bao audit list -format=json 2>/dev/null | grep -qF '"omen/"'; }

reload_openbao() { systemctl kill --kill-who=main --signal=HUP openbao.service; }

# add_audit_device takes the device out again if it does not work, because it would stop OpenBao at its next start.
add_audit_device() {
	# The size limit must not delete the log of a device that the site had earlier.
	[ ! -s "$audit_directory/audit.log" ] || mv --backup=numbered -T "$audit_directory/audit.log" "$audit_directory/earlier-audit.log"
	cp "$openbao_config" "$work/openbao.hcl"
	trap '' HUP INT TERM
	{ awk 1 "$work/openbao.hcl" && print_audit_device; } | rewrite "$openbao_config"
	if ! reload_openbao || ! await 30 is_auditing; then
		rewrite "$openbao_config" <"$work/openbao.hcl"
		reload_openbao || true # the error below matters more
		die "OpenBao has not started its audit log, so $openbao_config is as before" \
			"openbao.service must read that file, and be able to write to $audit_directory. If it cannot, add an audit device yourself. For OpenBao's log, run: journalctl -u openbao.service"
	fi
	trap 'exit 1' HUP INT TERM
}

enable_audit_log() {
	ask_bao call_root_bao read sys/audit
	if response_has '"type"' && ! has_own_audit_device; then
		echo "OpenBao keeps the audit log that it has. Omen does not limit the size of that log."
		return
	fi
	if ! systemctl is-active --quiet openbao.service; then
		echo "OpenBao gets no audit log from Omen, because it does not run as openbao.service. Add an audit device yourself."
		return
	fi
	if [ ! -f "$openbao_config" ]; then
		echo "OpenBao has no audit log, because its configuration is not in $openbao_config. Add an audit device yourself."
		return
	fi
	create_audit_directory
	if has_own_audit_device; then
		is_auditing || reload_openbao
		await 30 is_auditing || die "OpenBao has not started its audit log" "for OpenBao's log, run: journalctl -u openbao.service"
	elif is_cluster; then
		# A node that lacks the device's directory stops serving.
		echo "OpenBao has no audit log yet. See \"Turn on a cluster's audit log\" in $docs/reference/openbao.md"
	else
		add_audit_device
	fi
	enable_size_limit
}

# enable_safeguards needs runs_openbao and runs_keylime.
enable_safeguards() {
	[ -d /etc/omen ] || install -d -m 0700 /etc/omen
	if $runs_openbao; then
		echo "Turning on the audit log, password logins, the fleet check and the nightly backup."
		enable_audit_log
		enable_logins
		enable_fleet_check
		if has_raft; then
			enable_backup
		else
			echo "The backup stays off, because it needs Raft storage. See \"Back up without Raft\" in $docs/reference/restore.md"
		fi
	elif $runs_keylime; then
		echo "Turning on the nightly backup of Keylime's servers."
		enable_backup
	else
		echo "Turning on only the fleet check, because this machine has neither OpenBao nor Keylime's servers."
		enable_fleet_check
	fi
}

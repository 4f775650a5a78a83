# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh and keylime-servers.sh share their variables
#
# The update of Keylime's servers. New servers may convert the databases, which the old servers then cannot read. So
# the directory $update gets a copy, and appears atomically before anything changes. Any later run finds it there.

# check_update refuses settings under which the copy would lack a database, or the tag would have no effect.
check_update() {
	for server in verifier registrar; do
		if grep -RhsE '^[[:space:]]*database_url[[:space:]]*[=:]' "/etc/keylime/$server.conf" "/etc/keylime/$server.conf.d" |
			grep -qvE '[=:][[:space:]]*"?sqlite(:////var/lib/keylime/[^/]*)?"?[[:space:]]*$'; then
			refuse "the $server's database_url is not in the volume keylime, so a rollback could not restore it"
		fi
		! grep -RqsE '^Image=|DATABASE_URL|:/var/lib/keylime' "$quadlets/keylime_$server.container.d" ||
			refuse "$quadlets/keylime_$server.container.d changes the image or the data"
	done
}

# ask_verifier STEP uses Keylime's own certificates until Omen has installed the tenant's.
ask_verifier() { KEYLIME_DIR=$(data_directory) omen keylime-setup "$1"; }

run_backup() {
	systemctl is-enabled --quiet omen-backup.timer 2>/dev/null || return 0
	echo "Running omen-backup.service."
	systemctl start omen-backup.service ||
		die "the backup has failed, so the servers were not updated" "for its log, run: journalctl -u omen-backup.service"
}

# copy_data TARGET fails if a server has started meanwhile, because the copy could then be inconsistent.
copy_data() {
	volume=$(data_directory) &&
		rm -rf "$1.new" &&
		cp -a "$volume" "$1.new" &&
		! systemctl is-active --quiet keylime_verifier.service keylime_registrar.service &&
		sync -f "$1.new" &&
		mv "$1.new" "$1"
}

save_servers() {
	install -d -m 0700 "$keylime_state"
	rm -rf "$update.new"
	mkdir "$update.new"
	# shellcheck disable=SC2086 # a list of paths
	cp $server_files "$update.new/"
	echo "$tag" >"$update.new/tag"
	ask_verifier list-attested >"$update.new/attested" || die "cannot list the attested hosts, so the servers were not updated"
	stop_servers
	echo "Copying their databases."
	if ! copy_data "$update.new/data"; then
		rm -r "$update.new"
		start_servers
		die "cannot copy the databases to $keylime_state, so the servers were not updated"
	fi
	mv "$update.new" "$update"
	sync "$keylime_state"
}

saved_tag() { tag_in "$update/keylime_verifier.container"; }

# end_update keeps the copy until the next update ends.
end_update() {
	rm -rf "$keylime_state/last-update"
	mv "$update" "$keylime_state/last-update"
	sync "$keylime_state"
}

# roll_back leaves the old servers stopped. It keeps the new servers' data, which may have changes.
roll_back() {
	echo "Rolling back to $(saved_tag), and to the databases of $(date -r "$update/tag" '+%F %T %Z')."
	touch "$update/rolling-back"
	sync "$update"
	stop_servers
	[ -d "$update/replaced-data" ] || copy_data "$update/replaced-data" ||
		die "cannot copy the new servers' data to $update" "after you have fixed the cause, run the same command again"
	volume=$(data_directory)
	find "$volume" -mindepth 1 -delete
	cp -a "$update/data/." "$volume"
	sync -f "$volume"
	for file in $server_files; do
		put_server_file "$file" <"$update/${file##*/}"
	done
	systemctl daemon-reload
	end_update
}

# check_attestation does not roll back by itself, because new servers may rightly fail a host. While they attest
# no host at all, the update stays unfinished, so that the old tag still gets the saved databases.
check_attestation() {
	if [ ! -s "$update/attested" ]; then
		end_update
		echo "No host was attested before the update, so there is no attestation to check."
		return
	fi
	echo "Waiting for new attestations of each host that was attested before."
	if ask_verifier await-attested <"$update/attested" >"$work/attested"; then
		end_update
		echo "Attestation goes on."
	elif [ -s "$work/attested" ]; then
		end_update
		die "the servers run $tag, but do not attest every host again" "for those hosts and their causes, run: omen status"
	else
		die "the servers run $tag, but attest no host" \
			"the same command checks again, and --tag $(saved_tag) returns to the old images and the saved databases. $log_hint"
	fi
}

switch_servers() {
	write_server_files
	if ! try_servers; then
		reason=$(last_error)
		roll_back
		start_servers
		die "the servers $tag did not respond, so $(installed_tag) runs again: $reason" "$log_hint"
	fi
	echo "Keylime's verifier and registrar run $tag."
	check_attestation
}

update_servers() {
	check_update
	fetch_images
	# Otherwise a failure of the new servers would prove nothing.
	start_servers
	run_backup
	save_servers
	switch_servers
}

is_update_to_continue() {
	[ -d "$update" ] && [ ! -e "$update/rolling-back" ] || return 1
	[ -z "$chosen_tag" ] || [ "$chosen_tag" = "$(cat "$update/tag")" ]
}

# new_servers_work succeeds if the unfinished update's servers may have been in use since.
new_servers_work() {
	[ ! -e "$update/rolling-back" ] || return 1
	for file in $server_files; do
		[ "$(tag_in "$file")" = "$(cat "$update/tag")" ] || return 1
	done
	systemctl daemon-reload && try_servers
}

# abandon_update ends an unfinished update, after the operator has chosen another tag.
abandon_update() {
	tag=${chosen_tag:-$(saved_tag)}
	fetch_images
	if [ "$tag" != "$(saved_tag)" ] && new_servers_work; then
		end_update
	else
		roll_back
	fi
}

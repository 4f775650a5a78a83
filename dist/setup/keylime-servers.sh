# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables

quadlets=/etc/containers/systemd
tenant=/usr/local/bin/keylime_tenant
policy_tool=/usr/local/bin/keylime-policy
server_files="$tenant $quadlets/keylime_verifier.container $quadlets/keylime_registrar.container"

keylime_state=/var/lib/omen-setup/keylime
# This file has the checksums of what this command has written, because a later package may have other files.
written_files=$keylime_state/written.sha256
# This directory exists until the first servers respond. It has their tag, and the checksums of their configuration.
first_start=$keylime_state/first-start
# This directory exists during an update. It has the old files and data, the new tag, and the attested Keylime agents.
update=$keylime_state/update

keylime_servers_prepare() {
	by_hand="See \"Start Keylime's servers in containers\" in $docs/reference/keylime-images.md, \"Check a running site\" in $docs/reference/migrate-containers.md, or \"Upgrade the servers' images\" in $docs/upgrade.md"
	tag=$servers_tag
}

keylime_servers_usage() {
	cat <<END
Usage: omen-setup keylime-servers [--tag TAG]

Starts Keylime's verifier and registrar from Keylime's images, under Podman 4.4
or later. It also installs keylime_tenant and keylime-policy, which run in a
container. The images exist only for amd64.

With --tag, the command updates servers that have another tag. It saves their
databases first, and rolls back if the new servers do not respond. It ends by
checking that attestation goes on.

Options:
  --tag TAG   The tag of the images in $images (default $servers_tag)

Example:
  omen-setup keylime-servers
END
}

keylime_servers_check_arguments() { [ $# = 0 ] || die_with_usage; }

# print_file FILE TAG prints the package's version of one of $server_files.
print_file() {
	template=${1##*/}
	[ "$1" != "$tenant" ] || template=keylime_tenant.sh
	sed "s|\\($images/keylime_[a-z]*\\):.*|\\1:$2|" "$share/keylime/podman/$template"
}

# tag_in FILE prints nothing if the file is missing, or names another image.
tag_in() { [ ! -e "$1" ] || sed -n "s|^[Ii]mage=$images/keylime_[a-z]*:\\([A-Za-z0-9._-]*\\)\$|\\1|p" "$1" | head -n 1; }

installed_tag() { tag_in "$quadlets/keylime_verifier.container"; }

data_directory() { podman volume inspect --format '{{.Mountpoint}}' keylime; }

is_unedited() {
	[ -e "$1" ] || [ -L "$1" ] || return 0
	print_file "$1" "$(tag_in "$1")" | is_free "$1" || grep -qsxF "$(sha256sum <"$1")" "$written_files"
}

check_file() {
	is_unedited "$1" || refuse "$1 exists, and was edited"
	# Only unfinished work leaves different tags behind.
	if [ -e "$1" ] && [ -n "$(installed_tag)" ] && [ ! -d "$first_start" ] && [ ! -d "$update" ]; then
		[ "$(tag_in "$1")" = "$(installed_tag)" ] || refuse "$1 has another tag than the verifier"
	fi
}

# check_server NAME refuses a server that this command has not installed. Quadlet would delete its container.
check_server() {
	check_file "$quadlets/$1.container"
	! command -v "$1" >/dev/null || refuse "this machine already has the program $1"
	[ ! -e "$quadlets/$1.container" ] || return 0
	! systemctl cat "$1.service" >/dev/null 2>&1 || refuse "this machine already has $1.service"
	! podman container exists "$1" || refuse "Podman already has a container $1"
}

check_keylime_machine() {
	[ "$(dpkg --print-architecture)" = amd64 ] || die "Keylime's images exist only for amd64" "see \"Install Keylime from source\" in $docs/install.md"
	command -v podman >/dev/null || die "Podman is not installed" "install the package podman, or see \"Use Docker Compose\" in $docs/reference/keylime-images.md"
	[ -e /usr/lib/systemd/system-generators/podman-system-generator ] ||
		die "this Podman is older than 4.4, and has no Quadlet" "use Debian 13 or Ubuntu 24.04, or see \"Use Docker Compose\" in $docs/reference/keylime-images.md"
	check_server keylime_verifier
	check_server keylime_registrar
	check_file "$tenant"
	[ ! -e "$policy_tool" ] || [ "$(readlink -f "$policy_tool")" = "$tenant" ] || refuse "$policy_tool exists"
	if [ ! -e "$quadlets/keylime_verifier.container" ]; then
		! podman volume exists keylime || refuse "Podman already has a volume keylime"
		[ -z "$(ss -Hltn 'sport = :8881 or sport = :8890 or sport = :8891')" ] || refuse "another program listens on port 8881, 8890 or 8891"
	fi
	sh "$share/keylime/check-files.sh" config || die "another user can change Keylime's configuration"
}

fetch_images() {
	for component in verifier registrar tenant; do
		fetch_image "$images/keylime_$component:$tag"
	done
}

# copy_configuration gives the host those of the image's files that it lacks.
copy_configuration() {
	container=$(podman create "$images/keylime_verifier:$tag")
	podman cp "$container:/etc/keylime" "$work/keylime"
	(cd "$work" && find keylime -name 'agent.conf*' -prune -o -type f -print) | while read -r file; do
		[ ! -e "/etc/$file" ] || continue
		[ ! -d "$first_start" ] || (cd "$work" && sha256sum "$file") >>"$first_start/config.sha256"
		put 0600 "/etc/$file" <"$work/$file"
	done
}

# put_server_file FILE writes one of $server_files from standard input.
put_server_file() {
	if [ "$1" = "$tenant" ]; then put 0755 "$1"; else put 0644 "$1"; fi
}

write_server_files() {
	install -d -m 0700 "$keylime_state"
	for file in $server_files; do
		checksum=$(print_file "$file" "$tag" | sha256sum)
		grep -qsxF "$checksum" "$written_files" || echo "$checksum" >>"$written_files"
		print_file "$file" "$tag" | put_server_file "$file"
	done
	[ -L "$policy_tool" ] || ln -s keylime_tenant "$policy_tool"
	systemctl daemon-reload
}

# install_servers installs the images, the configuration, the units and the scripts for $tag. It starts nothing.
install_servers() {
	fetch_images
	echo "Installing the configuration and the units."
	copy_configuration
	write_server_files
	# Both units would otherwise create the volume at once, and one of them could fail.
	podman volume exists keylime || podman volume create keylime >/dev/null
}

servers_respond() { "$tenant" -c cvlist >"$work/log" 2>&1 && "$tenant" -c reglist >"$work/log" 2>&1; }

# try_servers starts both servers, and succeeds once they respond. Otherwise last_error prints the reason.
try_servers() {
	echo "Waiting for Keylime's servers $(installed_tag), for about three minutes at most."
	systemctl start keylime_verifier.service keylime_registrar.service 2>"$work/log" && await 180 servers_respond
}

last_error() { tail -n 1 "$work/log" | tr -cd '[:print:]'; }

log_hint="For the servers' log, run: journalctl -u keylime_verifier -u keylime_registrar"

# start_servers starts both servers, and waits until they respond.
start_servers() {
	try_servers || die "Keylime's servers do not respond: $(last_error)" "after you have fixed the cause, run the same command again. $log_hint"
	echo "Keylime's verifier and registrar are running."
}

stop_servers() {
	echo "Stopping Keylime's servers."
	systemctl stop keylime_verifier.service keylime_registrar.service
}

# are_servers_in_use finds servers that have come up after this command had given up on them.
are_servers_in_use() {
	[ ! -e /etc/keylime/verifier.conf.d/50-omen.conf ] || return 0
	echo "Checking whether the servers of the earlier run respond."
	servers_respond
}

# discard_first_start removes what another tag has left: its unedited configuration, and its databases' schema.
discard_first_start() {
	if [ -e "$quadlets/keylime_registrar.container" ]; then
		systemctl daemon-reload
		stop_servers
	fi
	if podman volume exists keylime; then
		volume=$(data_directory)
		unused=$(mktemp -d "$keylime_state/unused.XXXXXX")
		find "$volume" -mindepth 1 -maxdepth 1 -exec mv -t "$unused" {} +
		echo "Moved the data of the servers $(cat "$first_start/tag"), which have never responded, to $unused."
	fi
	touch "$first_start/config.sha256"
	while read -r checksum file; do
		! (cd /etc && echo "$checksum  $file" | sha256sum --check --status 2>/dev/null) || rm "/etc/$file"
	done <"$first_start/config.sha256"
}

start_new_servers() {
	fetch_images
	if [ -e "$first_start/tag" ] && [ "$(cat "$first_start/tag")" != "$tag" ]; then
		discard_first_start
	fi
	install -d -m 0700 "$keylime_state"
	echo "$tag" | put 0600 "$first_start/tag"
	install_servers
	start_servers
	rm -r "$first_start"
}

keylime_servers_run() {
	exec 9>/run/omen-setup-keylime.lock
	flock --nonblock 9 || die "another omen-setup is changing Keylime's servers"
	check_keylime_machine
	# No container may inherit the lock.
	change_servers 9>&-
	prepare_keylime_backup 9>&-
}

change_servers() {
	if [ -d "$first_start" ] && [ "$(installed_tag)" != "$tag" ] && [ -n "$(installed_tag)" ] && are_servers_in_use; then
		rm -r "$first_start"
	fi
	if [ -d "$first_start" ] || [ -z "$(installed_tag)" ]; then
		start_new_servers
		return
	fi
	if is_update_to_continue; then
		tag=$(cat "$update/tag")
		echo "Continuing the update to $tag."
		stop_servers
		switch_servers
		return
	fi
	[ ! -d "$update" ] || abandon_update
	tag=${chosen_tag:-$(installed_tag)}
	if [ "$tag" = "$(installed_tag)" ]; then
		install_servers
		start_servers
	else
		update_servers
	fi
}

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables

by_hand="See \"Start a new deployment\" and \"Check a running site\" in $docs/keylime-containers.md"
tag=$servers_tag

quadlets=/etc/containers/systemd
tenant=/usr/local/bin/keylime_tenant
policy_tool=/usr/local/bin/keylime-policy

usage() {
	cat <<END
Usage: omen-setup keylime-servers [--tag TAG]

Starts Keylime's verifier and registrar from Keylime's images, under Podman 4.4
or later. It also installs keylime_tenant and keylime-policy, which run in a
container. The images exist only for amd64.

Options:
  --tag TAG   The tag of the images in $images (default $servers_tag)

Example:
  omen-setup keylime-servers
END
}

check_arguments() { [ $# = 0 ] || die_with_usage; }

# print_file NAME prints one of the package's files for Podman, with the chosen tag.
print_file() { sed "s|\\($images/keylime_[a-z]*\\):.*|\\1:$tag|" "$share/keylime/podman/$1"; }

# check_server NAME refuses a server that this command has not installed. Quadlet would delete its container.
check_server() {
	print_file "$1.container" | is_free "$quadlets/$1.container" || refuse "$quadlets/$1.container was edited, or has another tag"
	! command -v "$1" >/dev/null || refuse "this machine already has the program $1"
	[ ! -e "$quadlets/$1.container" ] || return 0
	! systemctl cat "$1.service" >/dev/null 2>&1 || refuse "this machine already has $1.service"
	! podman container exists "$1" || refuse "Podman already has a container $1"
}

check_machine() {
	[ "$(dpkg --print-architecture)" = amd64 ] || die "Keylime's images exist only for amd64" "see \"Install Keylime from source\" in $docs/install-keylime.md"
	command -v podman >/dev/null || die "Podman is not installed" "install the package podman, or see \"Use Docker Compose\" in $docs/keylime-containers.md"
	[ -e /usr/lib/systemd/system-generators/podman-system-generator ] ||
		die "this Podman is older than 4.4, and has no Quadlet" "use Debian 13 or Ubuntu 24.04, or see \"Use Docker Compose\" in $docs/keylime-containers.md"
	check_server keylime_verifier
	check_server keylime_registrar
	print_file keylime_tenant.sh | is_free "$tenant" || refuse "$tenant exists, and was edited or has another tag"
	[ ! -e "$policy_tool" ] || [ "$(readlink -f "$policy_tool")" = "$tenant" ] || refuse "$policy_tool exists"
	if [ ! -e "$quadlets/keylime_verifier.container" ]; then
		! podman volume exists keylime || refuse "Podman already has a volume keylime"
		[ -z "$(ss -Hltn 'sport = :8881 or sport = :8890 or sport = :8891')" ] || refuse "another program listens on port 8881, 8890 or 8891"
	fi
	sh "$share/keylime/check-files.sh" config || die "another user can change Keylime's configuration"
}

# copy_configuration gives the host those of the image's files that it lacks.
copy_configuration() {
	container=$(podman create "$images/keylime_verifier:$tag")
	podman cp "$container:/etc/keylime" "$work/keylime"
	(cd "$work" && find keylime -name 'agent.conf*' -prune -o -type f -print) | while read -r file; do
		[ -e "/etc/$file" ] || put 0600 "/etc/$file" <"$work/$file"
	done
}

servers_respond() { "$tenant" -c cvlist >"$work/log" 2>&1 && "$tenant" -c reglist >"$work/log" 2>&1; }

# install_servers installs the images, the configuration, the units and the scripts for $tag. It starts nothing.
install_servers() {
	for component in verifier registrar tenant; do
		fetch_image "$images/keylime_$component:$tag"
	done
	copy_configuration
	print_file keylime_tenant.sh | put 0755 "$tenant"
	[ -L "$policy_tool" ] || ln -s keylime_tenant "$policy_tool"
	for server in keylime_verifier keylime_registrar; do
		print_file "$server.container" | put 0644 "$quadlets/$server.container"
	done
	systemctl daemon-reload
}

# start_servers starts both servers, and waits until they respond.
start_servers() {
	systemctl start keylime_verifier.service keylime_registrar.service
	await 180 servers_respond || die "Keylime's servers do not respond: $(tail -n 1 "$work/log")" \
		"after you have fixed the cause, run the same command again. For their log, run: journalctl -u keylime_verifier -u keylime_registrar"
	echo "Keylime's verifier and registrar are running."
}

run() {
	check_machine
	install_servers
	start_servers
}

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2016,SC2029,SC2034,SC2154 # omen-setup.sh shares its variables, and the hosts expand theirs

by_hand="See \"Install the image on a host\" and \"Move a Keylime agent out of its container\" in $docs/install-keylime.md"
tag=$agent_tag

usage() {
	cat <<END
Usage: omen-setup keylime-agent [--tag TAG] HOST...

Unpacks Keylime's image of the Keylime agent on each host, with a systemd unit
that "omen apply" starts. This machine needs Podman, and root SSH access to the
hosts. A HOST can also be this machine. The image exists only for amd64.

The command leaves a host alone if that host already has the image.

Options:
  --tag TAG   The tag of $images/keylime_agent (default $agent_tag)

Example:
  omen-setup keylime-agent node1 node2
END
}

check_arguments() {
	[ $# -gt 0 ] || die_with_usage
	for host; do
		check_name "$host"
	done
}

# call_ssh ARGUMENT... forwards no SSH agent, X11, Kerberos ticket or port, whatever root's configuration says.
# No option overrides SendEnv, so ssh does not get the variables that may hold a token.
call_ssh() (
	for variable in $(env | grep -Eo '^(BAO|OPENBAO|VAULT)_[A-Z_]*(TOKEN|MFA|HEADERS|PROXY[A-Z_]*)='); do
		unset "${variable%=}"
	done
	exec ssh -T -a -x -k -o ClearAllForwardings=yes "$@"
)

# print_safely keeps a host's control characters away from the terminal.
print_safely() { LC_ALL=C tr -d '\r' | LC_ALL=C tr -c '[:print:]\n' '?'; }

# on HOST COMMAND runs a shell command as root on a host.
on() {
	exit_code=0
	if [ "$1" = "$(hostname)" ] || [ "$1" = "$(hostname --fqdn 2>/dev/null)" ]; then
		sh -c "$2" >"$work/stdout" 2>"$work/stderr" || exit_code=$?
	else
		call_ssh "root@$1" "$2" >"$work/stdout" 2>"$work/stderr" || exit_code=$?
	fi
	print_safely <"$work/stdout"
	print_safely <"$work/stderr" >&2
	return "$exit_code"
}

# facts_command prints what check_host needs. A Keylime agent in a container shows only by its port.
facts_command='cat /etc/os-release
echo "ARCHITECTURE=$(uname -m)"
[ ! -e /var/lib/keylime/agent_data.json ] && [ -z "$(ss -Hltn "sport = :9002")" ] || echo IN_USE
sh -s -- --check 2>&1 | sed "s/^/CHECK=/"'

# check_host HOST adds a host to new_hosts, unless it already has the image.
check_host() {
	on "$1" "$facts_command" <"$share/keylime/agent/install.sh" >"$work/facts" ||
		die "cannot run commands on $1" "\"ssh root@$1 true\" must succeed"
	check_system "$1" <"$work/facts"
	grep -qx ARCHITECTURE=x86_64 "$work/facts" ||
		die "Keylime's image exists only for amd64, which $1 is not" "see \"Install Keylime from source\" in $docs/install-keylime.md"
	verdict=$(sed -n 's/^CHECK=\(install.sh: \)\?//p' "$work/facts" | tr -d '\n')
	if [ "$verdict" = installed ]; then
		echo "$1: already has the Keylime agent. To change its version, see \"Update to a newer image\" in $docs/install-keylime.md"
		return
	fi
	[ "$verdict" = new ] || refuse "$1: $verdict"
	! grep -qx IN_USE "$work/facts" || refuse "$1 has a Keylime agent's data, or another program listens on port 9002"
	new_hosts="$new_hosts $1"
}

# install_command reads the installer's files and the image from standard input.
install_command='set -e
dir=$(mktemp -d /var/tmp/omen-setup.XXXXXX)
trap "rm -r $dir" EXIT
trap "exit 1" HUP INT PIPE TERM
tar -C "$dir" -x
if [ "$(dpkg-query --show --showformat="\${db:Status-Status}" tpm-udev 2>/dev/null)" != installed ]; then
	apt-get -qq update
	DEBIAN_FRONTEND=noninteractive apt-get -qq install tpm-udev
fi
sh "$dir/agent/install.sh" "$dir/image.tar" >/dev/null'

run() {
	command -v podman >/dev/null || die "Podman is not installed" "install the package podman, or see \"Export the image\" in $docs/install-keylime.md"
	new_hosts=
	for host; do
		check_host "$host"
	done
	[ -n "$new_hosts" ] || return 0
	fetch_image "$images/keylime_agent:$tag"
	container=$(podman create "$images/keylime_agent:$tag")
	podman export "$container" >"$work/image.tar"
	for host in $new_hosts; do
		tar -c -C "$share/keylime" agent -C "$work" image.tar | on "$host" "$install_command" ||
			die "cannot install the Keylime agent on $host" "after you have fixed the cause, run the same command again"
		echo "$host: installed the Keylime agent $tag"
	done
}

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables
#
# This file exports the image. omen reaches the hosts and Keylime, in internal/operator/keylimeimage.

keylime_agent_prepare() {
	by_hand="See \"Install the image on a host\" in $docs/reference/keylime-images.md"
	tag=$agent_tag
}

keylime_agent_usage() {
	cat <<END
Usage: omen-setup keylime-agent [--tag TAG] [--file FILE] [--skip-policy] HOST...

Unpacks Keylime's image of the Keylime agent on each host, with a systemd unit
that "omen apply" starts. This machine needs Podman. The image exists only for
amd64.

A HOST is a name in the fleet file, or [user@]host[:port]. The command reaches
it as "omen apply" does: over SSH, as root or with sudo. It can also be this
machine.

With --tag, the command updates hosts that have another image, one at a time.
It adds the image to the host's runtime policy, restarts the Keylime agent, and
waits for new attestations. That needs the fleet file and a login to OpenBao.

The command saves the image's checksums in /var/lib/omen-checksums. When a host
gets attest_programs, "omen apply" on this machine allows those programs.

Options:
  --tag TAG       The tag of $images/keylime_agent (default $agent_tag)
  --file FILE     The fleet file (default fleet.toml, if it exists)
  --skip-policy   Do not add the image to runtime policies

Example:
  omen-setup keylime-agent node1 admin@node2
END
}

keylime_agent_check_arguments() {
	has_host=
	while [ $# -gt 0 ]; do
		case $1 in
		--file)
			[ $# -gt 1 ] || die_with_usage
			shift
			;;
		--skip-policy) ;;
		-*) die_with_usage ;;
		*) has_host=yes ;;
		esac
		shift
	done
	[ -n "$has_host" ] || die_with_usage
}

# run_step STEP ARGUMENT...
run_step() {
	omen keylime-setup "$@" --tag="$tag" ${chosen_tag:+--update} --local-name="$(hostname --fqdn 2>/dev/null)"
}

export_image() {
	fetch_image "$images/keylime_agent:$tag"
	echo "Exporting the image."
	container=$(podman create "$images/keylime_agent:$tag")
	podman export "$container" >"$work/image.tar"
	tar -cf "$work/archive.tar" -C "$share/keylime" agent -C "$work" image.tar
	mkdir "$work/image"
	tar -C "$work/image" --no-same-owner --no-same-permissions -xf "$work/image.tar"
	rm "$work/image.tar"
}

keylime_agent_run() {
	command -v podman >/dev/null || die "Podman is not installed" "install the package podman, or see \"Export the image\" in $docs/reference/keylime-images.md"
	echo "Checking the hosts."
	outcome=0
	run_step check-hosts "$@" || outcome=$?
	[ "$outcome" != 0 ] || return 0
	[ "$outcome" = 10 ] || die "no host was changed"
	export_image
	run_step install-agent --archive="$work/archive.tar" --unpacked="$work/image" "$@"
}

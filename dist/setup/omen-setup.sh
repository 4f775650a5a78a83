#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# The omen package installs this file as /usr/bin/omen-setup, and the other files of this directory in
# /usr/share/omen/setup. A command's file defines COMMAND_prepare, COMMAND_usage, COMMAND_check_arguments and
# COMMAND_run. All files share their functions and variables.
# shellcheck disable=SC2034 # the commands' files use the variables
set -eu
umask 022

# The tags of Keylime's images. The files in ../keylime repeat the servers' tag for sites that copy them by hand.
servers_tag=v7.14.3
agent_tag=v0.2.9

images=quay.io/keylime
share=/usr/share/omen
docs=/usr/share/doc/omen/docs

main_usage() {
	cat <<END
Usage: omen-setup COMMAND [ARGUMENT...]

Sets up what Omen needs on new Debian and Ubuntu machines. Each command checks
first, and replaces none of your data or files. After a failure, run the same
command again.

Commands:
  openbao NAME            Start a new OpenBao on this machine
  keylime-servers         Start or update Keylime's servers on this machine
  keylime-agent HOST...   Install or update the Keylime agent on hosts
  protect                 Turn on alerts, a heartbeat and the backup's copy
  restore FILE            Bring a lost machine back from its backup

Run "omen-setup COMMAND --help" for details. "man omen-setup" lists the files,
and says how to undo the setup.
END
}

# die MESSAGE [HINT]
die() {
	printf 'omen-setup: error: %s\n' "$1" >&2
	[ $# = 1 ] || printf 'omen-setup: hint: %s\n' "$2" >&2
	trap - EXIT
	clean_up
	exit 1
}

# refuse REASON names the command's own page.
refuse() {
	die "$1" "this command is only for new Debian and Ubuntu machines. $by_hand"
}

die_with_usage() {
	"${subcommand}_usage" >&2
	exit 2
}

# check_name NAME accepts a DNS name or an IPv4 address, which needs no quoting anywhere.
check_name() {
	case $1 in
	'' | [!A-Za-z0-9]* | *[!A-Za-z0-9.-]*) die "a host's name may have only letters, digits, dots and hyphens" ;;
	esac
}

# check_system NAME reads /etc/os-release from standard input.
check_system() {
	grep -Eqx 'ID="?(debian|ubuntu)"?' || refuse "$1 runs neither Debian nor Ubuntu"
}

# await SECONDS COMMAND... repeats a command until it succeeds.
await() {
	deadline=$(($(date +%s) + $1))
	shift
	until "$@"; do
		[ "$(date +%s)" -lt "$deadline" ] || return 1
		sleep 1
	done
}

# put MODE FILE replaces a file with standard input, atomically. The file keeps its owner.
put() {
	mkdir -p "${2%/*}"
	(umask 077 && cat >"$work/new")
	install -m "$1" "$work/new" "$2.omen-setup"
	[ ! -e "$2" ] || chown --reference="$2" "$2.omen-setup"
	sync "$2.omen-setup"
	mv "$2.omen-setup" "$2"
}

# is_free FILE succeeds if a file is missing, or equals standard input.
is_free() {
	if [ -e "$1" ] || [ -L "$1" ]; then
		cmp -s - "$1"
	fi
}

fetch_image() {
	! podman image exists "$1" || return 0
	echo "Downloading $1."
	podman pull "$1" >/dev/null ||
		die "cannot download $1" "check this machine's connection to ${images%/*}. If the tag does not exist, pass another with --tag"
}

# prepare_keylime_backup only warns, because the backup's job reports what it still lacks.
prepare_keylime_backup() {
	if ! command -v sqlite3 >/dev/null; then
		echo "Installing sqlite3, with which the backup copies Keylime's databases."
		install_package sqlite3 >"$work/log" 2>&1 </dev/null ||
			echo "omen-setup: WARNING: cannot install the package sqlite3. Until you do, each backup of an SQLite database fails." >&2
	fi
	omen job prepare-database || true
}

install_package() {
	apt-get -qq update || true # the package may come from a source that still works
	DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=900 install "$1"
}

# A command may create one container, to read an image's files, one file with a secret, and the files of a trial.
clean_up() {
	[ -z "$has_trial" ] || remove_trial
	[ -z "$container" ] || podman rm "$container" >/dev/null
	[ -z "$work" ] || rm -rf "$work"
	[ -z "$secret_file" ] || rm -f "$secret_file"
}

finish() {
	status=$?
	clean_up
	[ "$status" = 0 ] || echo "omen-setup: the setup is unfinished. To continue, run the same command again." >&2
}

for part in safeguards targets trials keylime-update openbao keylime-servers keylime-agent protect restore; do
	# shellcheck source=/dev/null
	. "$share/setup/$part.sh"
done

subcommand=main work='' container='' secret_file='' has_trial='' is_portable='' tag='' chosen_tag='' by_hand=''
case ${1-} in
openbao | keylime-servers | keylime-agent | protect | restore)
	subcommand=$(echo "$1" | tr - _)
	"${subcommand}_prepare"
	shift
	;;
-h | --help) ;;
*) die_with_usage ;;
esac
for argument; do
	case $argument in -h | --help) "${subcommand}_usage" && exit ;; esac
done
if [ -n "$tag" ] && [ "${1-}" = --tag ]; then
	case ${2-} in '' | *[!A-Za-z0-9._-]*) die_with_usage ;; esac
	tag=$2 chosen_tag=$2
	shift 2
fi
"${subcommand}_check_arguments" "$@"

[ "$(id -u)" = 0 ] || die "this command needs root"
[ "$is_portable" ] || check_system "this machine" </etc/os-release
work=$(mktemp -d /var/tmp/omen-setup.XXXXXX)
trap finish EXIT
trap 'exit 1' HUP INT PIPE TERM
"${subcommand}_run" "$@"

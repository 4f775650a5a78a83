# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2034,SC2154 # omen-setup.sh shares its variables
#
# These functions check the values of --alert, --heartbeat and --copy. Each sets target to the value for a timer's
# settings, which needs no quoting anywhere. A value may be a mistyped URL with a token, so no message repeats a value
# that is not an existing file. Only the shell's own commands get a URL as an argument.

# others_can_change PATH succeeds if another user owns the path, or may write to it and it lacks the sticky bit.
others_can_change() {
	[ -n "$(find -H "$1" -maxdepth 0 \( ! -user root -o ! -perm -1000 \( -perm -0002 -o -perm -0020 ! -group root \) \))" ]
}

# check_owners PATH ends the command if a user other than root can change the path, or a directory above it.
check_owners() {
	part=$1
	while [ -n "$part" ]; do
		if others_can_change "$part"; then
			die "the timers run $1 as root, but another user can change $part" "keep the program in a directory that only root can change, such as /usr/local/bin"
		fi
		part=${part%/*}
	done
}

# find_program OPTION VALUE ALTERNATIVES
find_program() {
	case $2 in
	*/*) target=$2 ;;
	*) target=$(command -v -- "$2") || target= ;;
	esac
	[ -f "$target" ] || die "the value of $1 is not an existing program, $3" "put a command with arguments into a script"
	target=$(realpath --no-symlinks -- "$target")
	case $target in *[!A-Za-z0-9/._+-]*) die "a program's path may have only letters, digits and the characters /._+-" ;; esac
	[ -x "$target" ] || die "$target is not executable"
	check_owners "$target"
	check_owners "$(realpath "$target")"
}

# keep_url NAME URL writes the URL to a file of the trial. For "-", it reads one line from standard input.
keep_url() {
	unset url # it would stay exported if the caller had exported it
	url=$2
	if [ "$url" = - ]; then
		[ ! -t 0 ] || printf 'URL for --%s: ' "$1" >&2
		read -r url || [ -n "$url" ] || die "standard input has no URL for --$1"
	fi
	(umask 077 && printf '%s\n' "$url" >"$trial/$1.url")
	target=url-file:$trial/$1.url
}

find_alert_target() {
	case $1 in
	- | *://*) keep_url alert "$1" ;;
	*/*) find_program --alert "$1" "a mail address, or a URL that begins with https:// or http://" ;;
	*@*)
		target=${1#mailto:}
		case $target in -* | *@*@* | *[!A-Za-z0-9@._+=-]*) die "--alert takes one mail address, such as ops@example.test" "for several people, use an alias or a list" ;; esac
		;;
	*) find_program --alert "$1" "a mail address with an @, or a URL" ;;
	esac
}

find_heartbeat_target() {
	if [ "$1" = none ]; then target=none; else keep_url heartbeat "$1"; fi
}

# find_copy_target applies scp's own rule, which is a colon before any slash.
find_copy_target() {
	case $1 in scp://*) ;; *://*) die "--copy takes an scp target or a program, but no other URL" ;; esac
	case ${1%%/*} in
	?*:*)
		case $1 in -* | *[!][A-Za-z0-9@:/._+~-]*) die "an scp target may have only letters, digits and the characters @:/._+~-[]" ;; esac
		command -v scp >/dev/null || die "this machine has no scp" "install OpenSSH's client"
		target=$1
		;;
	*) find_program --copy "$1" "or an scp target such as backup.example.test:omen-backups" ;;
	esac
}

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Usage: sh check-files.sh config        Keylime's configuration, except that of the Keylime agent
#        sh check-files.sh project DIR   a Compose project: DIR, and every file directly in it
#        sh check-files.sh unit NAME     the Compose project in the WorkingDirectory= of a unit
#        sh check-files.sh private DIR   the tenant's directory, which other users must not read either
#
# Fails if a user other than root can change those files. Keylime's containers run as root and obey
# them, so the containers' units and the tenant's scripts run this check first. Sites have copies of
# those, which rely on this script's path and arguments.
set -eu

die() {
	# Another user may have chosen a file's name.
	printf '%s' "$1" | tr -c '[:print:]' '?' >&2
	echo >&2
	exit 1
}

# refuse PROBLEM REMEDY
refuse() {
	die "Keylime's containers run as root, but $1. $2. See \"Let only root change the files\" in /usr/share/doc/omen/docs/keylime-containers.md"
}

check_owner() {
	owner=$(stat -c %u "$1")
	[ "$owner" = 0 ] || refuse "$1 belongs to the user $(stat -c %U "$1") ($owner)" "Root must own it"
}

# check_mode also notices write access through an ACL, because the group's bits then show the ACL's mask.
check_mode() {
	mode=$(stat -c %a "$1")
	[ $((0$mode & 022)) = 0 ] || refuse "$1 has mode $mode" "No group, ACL entry or other user may have write access to it"
}

# check_path PATH follows an absolute path as the kernel would. It checks the file, and every directory
# that leads to it or to a symlink on the way. A missing file passes if only root can create it.
check_path() {
	case $1 in /*) ;; *) die "\"$1\" must be an absolute path." ;; esac
	resolved=/
	remaining=$1/
	symlinks=0
	while [ -n "$remaining" ]; do
		entry=${resolved%/}/${remaining%%/*}
		remaining=${remaining#*/}
		check_owner "$resolved"
		if [ ! -e "$entry" ] && [ ! -L "$entry" ]; then
			check_mode "$resolved"
			return
		fi
		# In a sticky directory, such as /tmp, only the owner of an entry can replace it.
		if [ -k "$resolved" ]; then
			check_owner "$entry"
		else
			check_mode "$resolved"
		fi
		if [ ! -L "$entry" ]; then
			resolved=$entry
			continue
		fi
		symlinks=$((symlinks + 1))
		[ "$symlinks" -le 40 ] || die "$1: too many levels of symlinks"
		remaining=$(readlink "$entry")/$remaining
		case $remaining in /*) resolved=/ ;; esac
	done
	check_owner "$resolved"
	check_mode "$resolved"
}

# check_dir DIR checks a directory and the files directly in it. Subdirectories may hold other users' data.
check_dir() {
	check_path "$1"
	[ -d "$1" ] || return 0
	# One find rules out the usual case, in which every file is regular and safe.
	unusual=$(find "$1/" -mindepth 1 -maxdepth 1 ! -type d \( ! -type f -o ! -user 0 -o -perm /022 \) -printf yes -quit)
	[ -n "$unusual" ] || return 0
	for file in "$1"/* "$1"/.*; do
		[ -d "$file" ] || check_path "$file"
	done
}

check_config() {
	for dir in /etc/keylime /usr/etc/keylime; do
		check_path "$dir"
		[ -d "$dir" ] || continue
		for component in verifier registrar tenant ca logging; do
			check_path "$dir/$component.conf"
			check_dir "$dir/$component.conf.d"
		done
	done
}

check_private() {
	check_path "$1"
	mode=$(stat -L -c %a "$1")
	[ $((0$mode & 077)) = 0 ] || refuse "$1 has mode $mode" "The tenant's directory must have mode 700"
}

# Another user could not see all the files.
[ "$(id -u)" = 0 ] || die "Keylime runs in containers on this host, so run this command as root, without runuser."

case ${1-}:$# in
config:1) check_config ;;
project:2) check_dir "$2" ;;
# The working directory of this process would not show the symlinks in the unit's setting.
unit:2) check_dir "$(systemctl show --value --property=WorkingDirectory "$2")" ;;
private:2) check_private "$2" ;;
*) die "usage: sh check-files.sh config | project DIR | unit NAME | private DIR" ;;
esac

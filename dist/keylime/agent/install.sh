#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Usage: sh install.sh IMAGE.tar
#        sh install.sh --check      prints "new" or "installed", unless it refuses the host
#
# Installs the Keylime agent from an exported container image, or updates such an installation. It keeps
# every configuration file and unit that exists. It restarts the Keylime agent only if that is running.
set -eu
umask 022

root=/opt/keylime-agent
program=usr/bin/keylime_agent
# omen-agent examines this symlink's target to learn the version. It also marks $root as this script's.
symlink=/usr/local/bin/keylime_agent

die() {
	echo "install.sh: $1" >&2
	exit 1
}

# check_new_host refuses a host whose files the installation would replace or hide.
check_new_host() {
	for path in "$root" "$symlink" "/$program"; do
		if [ -e "$path" ] || [ -L "$path" ]; then
			die "$path exists, and this script did not install it"
		fi
	done
	if systemctl cat keylime_agent.service >/dev/null 2>&1; then
		die "this host already has a unit keylime_agent.service, which this script did not install"
	fi
	for path in /var/lib/keylime/cv_data.sqlite /var/lib/keylime/reg_data.sqlite; do
		if [ -e "$path" ] && [ "$(stat -c %u "$path")" = 0 ]; then
			die "a server that runs as root keeps $path in the directory that the Keylime agent would own"
		fi
	done
}

# copy_if_missing SOURCE TARGET
copy_if_missing() {
	[ ! -e "$2" ] || return 0
	install -D -m 0644 "$1" "$2.new"
	mv "$2.new" "$2"
}

[ $# = 1 ] || die "usage: sh install.sh IMAGE.tar"
[ "$(readlink "$symlink")" = "$root/$program" ] || check_new_host
if [ "$1" = --check ]; then
	if [ -e "$root/$program" ]; then echo installed; else echo new; fi
	exit
fi
getent group tss >/dev/null || die "the group tss must exist and own the TPM. On Debian and Ubuntu, the package tpm-udev sets that up"

# Unpack next to the installed image, so that a bad archive changes nothing.
work=$(mktemp -d "$root.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT PIPE TERM
mkdir "$work/new"
tar -C "$work/new" --no-same-owner --no-same-permissions -xf "$1" # also drops setuid bits
for file in "$program" etc/keylime/agent.conf; do
	[ -f "$work/new/$file" ] || die "$1 has no /$file. It must be the output of \"podman export\" or \"docker export\" for the Keylime agent's image"
done
# With revocation notices turned on, the Keylime agent does not start without this directory.
mkdir -p "$work/new/usr/libexec/keylime"

id keylime >/dev/null 2>&1 || useradd --system --user-group --groups tss --home-dir /var/lib/keylime keylime
install -d -m 0700 -o keylime -g tss /var/lib/keylime
[ -L "$symlink" ] || ln -s "$root/$program" "$symlink"
copy_if_missing "$work/new/etc/keylime/agent.conf" /etc/keylime/agent.conf
for unit in keylime_agent.service var-lib-keylime-secure.mount; do
	copy_if_missing "$(dirname "$0")/$unit" "/etc/systemd/system/$unit"
done

# A running Keylime agent keeps its old root directory until it restarts.
[ ! -e "$root" ] || mv "$root" "$work/old"
mv "$work/new" "$root"
systemctl daemon-reload
systemctl try-restart keylime_agent.service
echo "Installed the Keylime agent in $root."

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs after a package has removed or unpacked files. It restores each binary that keep.sh saved
# and that is now missing or different. A binary can differ because pacman ignores a failing
# script, so guard.sh cannot stop it, and because older packages have no guard.
# The directory is never removed, because OpenBao does not start without its plugin_directory.
set -e

plugins=/usr/lib/openbao/plugins
mkdir -p "$plugins"
if [ -d "$plugins/.kept" ]; then
	for program in "$plugins"/.kept/*; do
		[ -e "$program" ] || continue
		binary=$plugins/${program##*/}
		if [ ! -e "$binary" ]; then
			ln "$program" "$binary"
			continue
		fi
		saved=$(sha256sum <"$program")
		unpacked=$(sha256sum <"$binary")
		if [ "$saved" != "$unpacked" ]; then
			ln -f "$program" "$binary"
			cat >&2 <<END
warning: the package has a different binary with the same version as $binary
The previous binary was kept. If OpenBao has registered it, replacing it would stop all logins
at OpenBao's next restart. Build the package with a new version.
If the previous binary is damaged or was never registered, delete it and install again.
END
		fi
	done
	rm -r "$plugins/.kept"
fi
case "${DPKG_MAINTSCRIPT_NAME:-} $1" in
"postrm abort-"*)
	for program in "$plugins"/openbao-plugin-auth-tpm*; do
		dpkg-divert --quiet --local --no-rename --remove "$program"
	done
	;;
"postrm purge") touch "$plugins/.keep" ;; # otherwise dpkg would remove the empty directory
esac

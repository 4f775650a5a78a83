#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs after the package is installed, and prints the next steps. OpenBao runs only registered
# plugins, and a package script has no token with which to register the plugin.
set -e

plugins=/usr/lib/openbao/plugins
name=openbao-plugin-auth-tpm
if [ "${DPKG_MAINTSCRIPT_NAME:-}" = postinst ]; then
	# Remove the diversions of plugin-preinst.sh. The old binaries no longer belong to any package.
	for program in "$plugins/$name"*; do
		dpkg-divert --quiet --local --no-rename --remove "$program"
	done
fi
# dpkg also runs this script after a failed upgrade or removal, when nothing was installed.
case "$1" in
abort-*) exit 0 ;;
esac
# On Arch, restore.sh may have put another build back. It has printed a warning in that case.
sum=$(sha256sum "$plugins/$name-{version}")
packaged="{sha256}"
[ "${sum%% *}" = "$packaged" ] || exit 0
cat <<EOF
Installed $plugins/$name-{version}
SHA-256: $packaged
To make OpenBao use it, install this package on every node. Then install the
omen package on one node, log in to OpenBao there, and run:
  omen init
EOF

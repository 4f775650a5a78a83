#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs before dpkg or rpm unpacks the package. OpenBao checks a plugin binary against its
# registered checksum only when it starts the plugin, so a replaced binary would stop all logins
# at the next restart.
set -e

binary="/usr/lib/openbao/plugins/openbao-plugin-auth-tpm-{version}"
if [ "$1" != abort-upgrade ] && [ -e "$binary" ]; then
	installed=$(sha256sum "$binary")
	packaged="{sha256}"
	if [ "${installed%% *}" != "$packaged" ]; then
		cat >&2 <<END
error: this package has a different binary with the same version as $binary
  installed: SHA-256 ${installed%% *}
  package:   SHA-256 $packaged
The package was not installed. If OpenBao has registered the installed binary, replacing it
would stop all logins at OpenBao's next restart. Build the package with a new version.
If the installed binary is damaged or was never registered, delete it and install again.
END
		exit 1
	fi
fi

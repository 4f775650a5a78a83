#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs before dpkg or rpm removes the package's files, and before rpm upgrades the package. OpenBao
# keeps using a plugin binary until an operator switches versions, and a node that restarts without
# that binary can take the cluster down. This script therefore hard-links each binary into .kept,
# from where restore.sh restores it.
set -e

plugins=/usr/lib/openbao/plugins
for program in "$plugins"/openbao-plugin-auth-tpm*; do
	[ -e "$program" ] || continue
	mkdir -p "$plugins/.kept"
	ln -f "$program" "$plugins/.kept/"
	case "$1" in
	0 | remove) echo "$program was kept, because OpenBao may still run it, and a restored snapshot may need it." ;;
	esac
done

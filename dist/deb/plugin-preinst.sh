#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# On an upgrade, dpkg deletes the files that the new version does not contain. But OpenBao keeps
# using the old binary until an operator switches versions, and a node that restarts without that
# binary takes the cluster down. Divert each old binary, so that dpkg deletes a different path
# instead.
set -e

if [ "$1" = upgrade ]; then
	for program in /usr/lib/openbao/plugins/openbao-plugin-auth-tpm*; do
		case "$program" in
		*"/openbao-plugin-auth-tpm-{version}" | *'*') ;;
		*) dpkg-divert --quiet --local --no-rename --divert "$program.replaced" --add "$program" ;;
		esac
	done
fi

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs the Keylime program that has this script's name, such as keylime_tenant or keylime-policy.
# The container gets one private directory for input and output files. "omen runtime-policy" names
# its own in OMEN_TENANT_DIR, and sets KEYLIME_LOGGING_CONFIG.
# The container gets no standard input, which may belong to a loop in the calling script.
project=/srv/keylime
service=tenant
files=${OMEN_TENANT_DIR:-/var/lib/keylime-tenant}

set -e
sh /usr/share/omen/keylime/check-files.sh project "$project"
sh /usr/share/omen/keylime/check-files.sh config
[ -e "$files" ] || mkdir -m 0700 "$files"
sh /usr/share/omen/keylime/check-files.sh private "$files"
exec docker compose --project-directory "$project" run --rm --no-deps -T \
	--env KEYLIME_LOGGING_CONFIG --volume "$files:$files" --entrypoint "${0##*/}" "$service" "$@" </dev/null

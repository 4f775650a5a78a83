#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs the Keylime program that has this script's name, such as keylime_tenant or keylime-policy.
# The container gets one private directory for input and output files. "omen runtime-policy" names
# its own in OMEN_TENANT_DIR, and sets KEYLIME_LOGGING_CONFIG.
# The container gets no standard input, which may belong to a loop in the calling script.
image=quay.io/keylime/keylime_tenant:v7.14.3
data=keylime:/var/lib/keylime
files=${OMEN_TENANT_DIR:-/var/lib/keylime-tenant}

set -e
sh /usr/share/omen/keylime/check-files.sh config
[ -e "$files" ] || mkdir -m 0700 "$files"
sh /usr/share/omen/keylime/check-files.sh private "$files"
mkdir -p /etc/ssl/omen/keylime /run/omen-agent/keylime
# SELinux would deny a confined container the certificates, the keys and the private directory.
exec podman run --rm --network host --security-opt label=disable \
	--env KEYLIME_LOGGING_CONFIG --volume "$files:$files" \
	--volume "$data" \
	--volume /etc/keylime:/etc/keylime:ro \
	--volume /etc/ssl/omen/keylime:/etc/ssl/omen/keylime:ro \
	--volume /run/omen-agent/keylime:/run/omen-agent/keylime:ro \
	--entrypoint "${0##*/}" "$image" "$@" </dev/null

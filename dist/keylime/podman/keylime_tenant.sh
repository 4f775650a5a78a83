#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs the Keylime program that has this script's name, such as keylime_tenant or keylime-policy.
# "omen runtime-policy" passes its files in /tmp, and sets KEYLIME_LOGGING_CONFIG.
set -e
mkdir -p /etc/ssl/omen/keylime /run/omen-agent/keylime
exec podman run --rm --network host --env KEYLIME_LOGGING_CONFIG --volume /tmp:/tmp \
	--volume keylime:/var/lib/keylime \
	--volume /etc/keylime:/etc/keylime:ro \
	--volume /etc/ssl/omen/keylime:/etc/ssl/omen/keylime:ro \
	--volume /run/omen-agent/keylime:/run/omen-agent/keylime:ro \
	--entrypoint "${0##*/}" quay.io/keylime/keylime_tenant:v7.14.3 "$@"

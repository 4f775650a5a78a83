#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs the Keylime program that has this script's name, such as keylime_tenant or keylime-policy.
# "omen runtime-policy" passes its files in /tmp, and sets KEYLIME_LOGGING_CONFIG.
exec docker compose --project-directory /srv/keylime run --rm --no-deps -T \
	--env KEYLIME_LOGGING_CONFIG --volume /tmp:/tmp --entrypoint "${0##*/}" tenant "$@"

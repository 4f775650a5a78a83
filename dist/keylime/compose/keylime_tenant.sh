#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs the Keylime program that has this script's name, such as keylime_tenant or keylime-policy.
# "omen runtime-policy" passes its files in /tmp, and sets KEYLIME_LOGGING_CONFIG.
# The container gets no standard input, which may belong to a loop in the calling script.
project=/srv/keylime
service=tenant

exec docker compose --project-directory "$project" run --rm --no-deps -T \
	--env KEYLIME_LOGGING_CONFIG --volume /tmp:/tmp --entrypoint "${0##*/}" "$service" "$@" </dev/null

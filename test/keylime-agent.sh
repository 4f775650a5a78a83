#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs test/keylime and all tests with the build tag keylimeagent, with the race detector. Arguments
# limit the run to the given directories.
# KEYLIME_AGENT and KEYLIME_PUSH_AGENT are the paths of the Rust agents. By default, the push agent
# is in the same directory as the pull agent.
set -euo pipefail
cd "$(dirname "$0")/.."
export GOFLAGS="${GOFLAGS-} -trimpath" # shares its cache with make test

: "${KEYLIME_PUSH_AGENT:=$(dirname "${KEYLIME_AGENT-}")/keylime_push_model_agent}"
for name in KEYLIME_AGENT KEYLIME_PUSH_AGENT; do
	if [[ ! -f ${!name-} || ! -x ${!name-} ]]; then
		echo "error: $name=${!name-} is not an executable file" >&2
		echo "hint: make test-keylime-agent KEYLIME_AGENT=/path/keylime_agent KEYLIME_PUSH_AGENT=/path/keylime_push_model_agent" >&2
		exit 1
	fi
	export "$name=$(realpath "${!name}")"
done

tagged_files() { grep -rlx --include='*_test.go' '//go:build keylimeagent' "$@"; }

directories=("$@")
if ((${#directories[@]} == 0)); then
	mapfile -t directories < <(tagged_files test | xargs dirname | sort -u)
fi

# Run one package at a time, because Keylime times out an agent that is starved of CPU.
for directory in "${directories[@]}"; do
	tests='.*' # test/keylime uses the Rust agent in place of the Python agent in all its tests
	if [[ $directory != test/keylime ]]; then
		tests=$(tagged_files "$directory" | xargs sed -n 's/^func \(Test[A-Za-z0-9_]*\)(t .*/\1/p' | paste -sd'|')
	fi
	go test -race -count=1 -tags keylimeagent -timeout 3h -run "^($tests)\$" "./$directory"
done

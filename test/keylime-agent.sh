#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs all tests of every package that has a file with the build tag keylimeagent, race detector on.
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

# test_files prints each package with its test files, as built with the given flags.
test_files() {
	go list "$@" -f '{{.ImportPath}} {{.TestGoFiles}} {{.XTestGoFiles}}' ./... | sort
}

mapfile -t packages < <(comm -13 <(test_files) <(test_files -tags keylimeagent) | cut -d' ' -f1)

# One package at a time: Keylime gives up on an agent that a busy machine starves.
go test -race -count=1 -p 1 -tags keylimeagent -timeout 90m "${packages[@]}"

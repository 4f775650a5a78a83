#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Builds the pinned linter, and compiles the dependencies as the linter and the tests use them.
# Go's build cache keeps the results, so a second run takes a few seconds.
set -euo pipefail
cd "$(dirname "$0")/../.."
export GOFLAGS="${GOFLAGS-} -trimpath" GOGC=400

# dependencies prints the packages outside this module that its code and tests import.
dependencies() {
    go list -tags long -f '{{join .Imports "\n"}}
{{join .TestImports "\n"}}
{{join .XTestImports "\n"}}' ./... | grep -v -e "^$(go list -m)/" -e '^$' | sort -u
}

CGO_ENABLED=0 go tool -modfile=tools/go.mod golangci-lint version >/dev/null
mapfile -t packages < <(dependencies)
CGO_ENABLED=0 go build "${packages[@]}"
go build -race "${packages[@]}"

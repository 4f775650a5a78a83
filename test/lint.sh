#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Judges the code. Every tool is pinned in tools/go.mod or comes from Debian.
set -euo pipefail
cd "$(dirname "$0")/.."
# As make build has them: what that compiles is not compiled again.
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS-} -trimpath"
export GOGC=400 GOMEMLIMIT=4GiB # memory is there, processors are not

bad=$(git ls-files -z --cached --others --exclude-standard '*.go' | xargs -0 gofmt -l)
if [[ -n $bad ]]; then
	echo "gofmt would change: $bad" >&2
	exit 1
fi
go tool -modfile=tools/go.mod golangci-lint run ./... # with go vet
(cd bench && go vet ./...)
git ls-files --cached --others --exclude-standard '*.sh' .ci/run | xargs shellcheck
(cd tools && go mod verify >/dev/null && go tool golangci-lint run -c ../.golangci.yml ./...)
for module in . bench; do
	(cd "$module" && go mod tidy -diff)
done
echo "lint: ok"

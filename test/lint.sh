#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs the linters. Every tool is either pinned in tools/go.mod or comes from Debian.
set -euo pipefail
cd "$(dirname "$0")/.."
# Use the same flags as make build, so that both share Go's build cache.
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS-} -trimpath"
export GOGC=400 GOMEMLIMIT=4GiB # trade memory for CPU time

unformatted=$(git ls-files -z --cached --others --exclude-standard '*.go' | xargs -0 gofmt -l)
if [[ -n $unformatted ]]; then
	echo "gofmt would change: $unformatted" >&2
	exit 1
fi
golangci_lint=$(go tool -modfile=tools/go.mod -n golangci-lint)
"$golangci_lint" run ./... # includes go vet
(cd bench && "$golangci_lint" run -c ../.golangci.yml ./...)
git ls-files --cached --others --exclude-standard '*.sh' .ci/run | xargs shellcheck
# The files of omen-setup share their variables, so only the whole program shows a misspelled or unused one.
sed '/^# shellcheck/d' dist/setup/*.sh | shellcheck --shell=sh --include=SC2034,SC2154 -
if grep -ohE '^[a-z_]+\(\)' dist/setup/*.sh | sort | uniq --repeated | grep .; then
	echo "lint: omen-setup defines these functions more than once" >&2
	exit 1
fi
(cd tools && go mod verify >/dev/null && go tool golangci-lint run -c ../.golangci.yml ./...)
for module in . bench; do
	(cd "$module" && go mod tidy -diff)
done
echo "lint: ok"

#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs the Go tests, race detector on, but for those of the packages in test/whole.txt.
# The last line is "N passed, N failed".
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ $(id -u) != 0 ]]; then
	echo "make test: root is needed (it makes namespaces, mounts and users of its own); try sudo make test" >&2
	exit 1
fi
# Packages are compiled as make build and make lint have them, wherever the checkout is, and so
# are the programs that tests build. With the race detector a test has to be compiled once more.
export GOFLAGS="${GOFLAGS-} -trimpath" GOGC=400 # memory is there, processors are not
# Many tests wait for services: with one package for each core, half of the time nothing runs.
# The longest come first, else the last minutes are one package's alone.
longest=(./test/e2e ./install ./plugin ./test/{takeover,operator,compat} ./internal/operator/admin ./internal/host/{agent,doctor} ./cmd/... ./attest/attacker)
# make lint has vetted all. Fuzz targets run their seeds here; make fuzz lets them search.
go list "${longest[@]}" ./... | grep -vxFf <(sed "s|^|$(go list -m)/|" test/whole.txt) |
	xargs go test -exec "env CGO_ENABLED=0" -vet=off -race -json -count=1 -p 6 -timeout 45m | go run ./test/cmd/testsummary

#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs the Go tests with the race detector, except for the packages in test/whole.txt.
# The last line is "N passed, N failed".
set -euo pipefail
cd "$(dirname "$0")/.."

# The setup has downloaded every module. A test that needs another must fail on every machine.
export GOPROXY=off
# -trimpath matches make build and make lint, so the build cache is shared with them and between
# checkouts, also for the programs that tests build. The race detector still needs its own build.
export GOFLAGS="${GOFLAGS-} -trimpath" GOGC=400 # trade memory for CPU time
# Many tests wait for services, so with one package per core the CPUs would be idle half the time.
# Start the slowest packages first, so that the run does not finish with a single package running.
slowest=(./test/e2e ./install ./plugin ./test/{crash,takeover,operator,compat} ./internal/operator ./internal/host/{agent,doctor} ./cmd/... ./attest/attacker)
# make lint already runs go vet. Fuzz targets run only their seed corpus here; make fuzz does the
# fuzzing.
go list "${slowest[@]}" ./... | grep -vxFf <(sed "s|^|$(go list -m)/|" test/whole.txt) |
	xargs go test -exec "env CGO_ENABLED=0" -vet=off -race -json -count=1 -p 6 -timeout 45m | go run ./test/cmd/testsummary

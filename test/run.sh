#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Usage: run.sh [race]
#
# Runs the Go tests of all three modules, except for the packages in test/whole.txt and the slow tests
# of tools. With the argument race, it runs the race detector over the packages whose product code is
# concurrent. The last line is "N passed, N failed".
set -euo pipefail
cd "$(dirname "$0")/.."

# The setup has downloaded every module. A test that needs another must fail on every machine.
export GOPROXY=off
# -trimpath and CGO_ENABLED match make build and make lint, so the build cache is shared with them
# and between checkouts, also for the programs that tests build.
export GOFLAGS="${GOFLAGS-} -trimpath" CGO_ENABLED=0
export GOGC=400 # trade memory for CPU time
module=$(go list -m)

# packages lists the slowest packages first, so that a run does not end with a single package.
packages() {
	go list ./test/{settings,e2e,operator} ./install ./internal/operator ./internal/host/{agent,doctor,join} ./cmd/... \
		./test/{takeover,compat,breakage,crash} ./plugin ./internal/testutil/attacker ./... |
		grep -vxFf <(sed "s|^|$module/|" test/whole.txt)
}

# concurrent_packages lists the product's packages that start a goroutine, or guard shared state.
concurrent_packages() {
	grep -rlE --include='*.go' --exclude='*_test.go' --exclude-dir=testutil \
		'^\s*go [[:alpha:]]|\.Go\(|AfterFunc\(|Parallel(Map)?\(|"sync(/atomic)?"' attest cmd install internal issuer plugin tss2 |
		xargs dirname | sed "s|^|$module/|"
}

# run_tests FLAG... tests the packages on standard input. Many tests wait for services, so several
# packages share a core. make lint runs go vet, and make fuzz goes beyond the fuzz targets' seeds.
run_tests() {
	xargs go test -vet=off -json -count=1 -p 6 -timeout 45m "$@"
}

# These tests build whole releases or govulncheck, so only the part tools of make test-long runs them.
slow_tools_tests='^(TestPackages|TestRelease|TestReleasedPluginBinaryIsKept|TestVulncheck)$'

# test_all_modules continues after a failure, so that one run reports every failure.
test_all_modules() {
	local status=0
	packages | run_tests || status=1
	(cd tools && echo ./... | run_tests -skip "$slow_tools_tests") || status=1
	(cd bench && echo ./... | run_tests) || status=1
	return "$status"
}

if [[ ${1-} == race ]]; then
	packages | grep -xFf <(concurrent_packages) | CGO_ENABLED=1 run_tests -race -exec "env CGO_ENABLED=0"
else
	test_all_modules
fi | tee ".cache/test${1:+-$1}.json" | go run ./test/cmd/testsummary

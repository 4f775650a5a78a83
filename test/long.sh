#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs the tests that make test skips, with the race detector: those in files with the build tag
# long, and all tests of the packages that test/whole.txt lists. It keeps the output and the
# duration of every test in .cache/test-long.json.
set -euo pipefail
cd "$(dirname "$0")/.."
export GOFLAGS="${GOFLAGS-} -trimpath" GOGC=400 # as in test/run.sh

# test_files prints the test files that are built with the given flags.
test_files() {
	# shellcheck disable=SC2016 # a variable of the template
	go list "$@" -f '{{$dir := .Dir}}{{range .TestGoFiles}}{{$dir}}/{{.}}
{{end}}{{range .XTestGoFiles}}{{$dir}}/{{.}}
{{end}}' ./... | sed "s|^$PWD/|./|" | grep . | sort
}

mapfile -t files < <(
	comm -13 <(test_files) <(test_files -tags long)
	test_files -tags long | grep -Ff <(sed -n 's|^[^#].*|./&/|p' test/whole.txt)
)
tests=$(sed -n 's/^func \(\(Test\|Fuzz\|Example\)[A-Za-z0-9_]*\)(.*/\1/p' "${files[@]}" | sort -u | paste -sd '|')
found=$(dirname "${files[@]}" | sort -u)

# run_packages JOBS PACKAGE... tests the packages in the given order, JOBS at a time. The timeout
# only catches a package that hangs.
run_packages() {
	go test -exec "env CGO_ENABLED=0" -vet=off -race -json -count=1 -tags long -timeout 4h -run "^($tests)\$" -p "$@"
}

# An emulated VM needs most of a core. If it gets less, the timeouts of systemd and of Omen expire
# inside the guest. So the VMs run first, with two packages at a time and without any containers.
mapfile -t first < <(printf '%s\n' ./test/{vm,lsm,crash} | grep -Fx "$found")

# The other packages often wait for services, so two of them share a core. The slowest start first,
# so that the run does not finish with a single package running.
slowest=(./test/{quickstart,boot,breakage,systemd,e2e,takeover,keylime,faults,soak,settings})
mapfile -t rest < <(printf '%s\n' "${slowest[@]}" "$found" | grep -Fx "$found" | grep -vFx "$(printf '%s\n' "${first[@]}")")

# The second group runs even if the first has failed, so that one long run reports every failure.
{
	trap 'exit 130' INT # go test handles Ctrl-C itself, so bash would go on to the second group
	status=0
	run_packages 2 "${first[@]}" || status=$?
	run_packages $((2 * $(nproc))) "${rest[@]}" || status=$?
	exit "$status"
} | tee .cache/test-long.json | go run ./test/cmd/testsummary

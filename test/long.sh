#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs the tests that make test skips, with the race detector: those in files with the build tag
# long, and all tests of the packages that test/whole.txt lists.
set -euo pipefail
cd "$(dirname "$0")/.."
export GOFLAGS="${GOFLAGS-} -trimpath" # shares its cache with make test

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
# Start the slowest packages first, so that the run does not finish with a single package running.
slowest=(./test/{breakage,takeover,boot,systemd,vm,lsm,quickstart,crash,faults,soak,e2e})
found=$(dirname "${files[@]}" | sort -u)
mapfile -t packages < <(printf '%s\n' "${slowest[@]}" | grep -Fx "$found"; echo "$found")

# The timeout only catches a package that hangs. Tests have their own deadlines.
go test -exec "env CGO_ENABLED=0" -vet=off -race -json -count=1 -tags long -timeout 4h -run "^($tests)\$" "${packages[@]}" | go run ./test/cmd/testsummary

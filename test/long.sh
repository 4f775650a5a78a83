#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Usage: long.sh PART...
#
# Runs the tests that make test leaves out, with the race detector: those in files with the build
# tag long, and all tests of the packages that test/whole.txt lists. Each part builds the images
# that it needs, and keeps the output and duration of its tests in .cache/test-long-PART.json.
set -euo pipefail
cd "$(dirname "$0")/.."
export GOFLAGS="${GOFLAGS-} -trimpath" GOGC=400 # as in test/run.sh

# part_of FILE prints the part that runs a test file. Keep each part under 40 minutes on two cores.
part_of() {
	case ${1#./} in
	test/vm/* | test/lsm/*) echo guests ;;
	test/crash/*) echo crashes ;;
	test/faults/* | test/breakage/*) echo faults ;;
	test/boot/* | test/systemd/* | test/takeover/* | test/truststore/*) echo services ;;
	*keylime* | test/quickstart/readme_* | test/guide/* | internal/testutil/*) echo keylime ;;
	test/quickstart/howto_* | test/authdocs/* | test/settings/*) echo manual ;;
	test/quickstart/* | test/install/* | test/cluster/* | test/cmd/demo/*) echo install ;;
	test/e2e/*) echo e2e ;;
	*) echo core ;;
	esac
}

# build_releases needs the git history, so it runs before the slower preparations.
build_releases() {
	test/setup/released-packages.sh e329787
	test/setup/released-packages.sh 9b9d1d4
	test/setup/released-packages.sh bc4543dd
}

# prepare PART builds what the part's tests cannot download from their private networks.
prepare() {
	case $1 in
	guests)
		test/setup/debian-root.sh debian-{vm,podman}
		test/setup/confined-disk.sh
		;;
	services) test/setup/debian-root.sh debian-{root,services,programs,java,exim} debian-{11,13}{,-profiles} ;;
	keylime)
		test/setup/released-modules.sh e329787
		test/setup/debian-root.sh debian-web
		;;
	manual | install)
		build_releases
		test/setup/debian-root.sh debian-{root,web,services,programs,automate} debian-{12,13}-fresh
		;;
	tools)
		build_releases
		test/setup/debian-root.sh debian-root # also installs dnf
		;;
	faults | crashes | e2e | core) ;;
	*)
		echo "error: there is no part named $1" >&2
		exit 2
		;;
	esac
}

# test_files prints the test files that are built with the given flags.
test_files() {
	# shellcheck disable=SC2016 # a variable of the template
	go list "$@" -f '{{$dir := .Dir}}{{range .TestGoFiles}}{{$dir}}/{{.}}
{{end}}{{range .XTestGoFiles}}{{$dir}}/{{.}}
{{end}}' ./... | sed "s|^$PWD/|./|" | grep . | sort
}

long_files() {
	comm -13 <(test_files) <(test_files -tags long)
	test_files -tags long | grep -Ff <(sed -n 's|^[^#].*|./&/|p' test/whole.txt)
}

# run_tests PART prints the events of the part's tests. The timeouts only catch a package that hangs.
run_tests() {
	if [[ $1 == tools ]]; then
		local status=0
		go -C tools test -race -json -count=1 -timeout 90m ./... || status=$?
		go -C bench test -json -count=1 ./... || status=$?
		return "$status"
	fi
	local all file files=() packages tests
	all=$(long_files)
	for file in $all; do
		[[ $(part_of "$file") != "$1" ]] || files+=("$file")
	done
	if ((${#files[@]} == 0)); then
		echo "error: the part $1 has no tests on this machine; leave it out of PARTS" >&2
		exit 1
	fi
	tests=$(sed -n 's/^func \(\(Test\|Fuzz\|Example\)[A-Za-z0-9_]*\)(.*/\1/p' "${files[@]}" | sort -u | paste -sd '|')
	# The reverse order starts the slow packages below test/ first.
	mapfile -t packages < <(dirname "${files[@]}" | sort -ru)
	# Tests often wait for services, so two packages share a core. The VMs have a part to themselves,
	# because timeouts expire inside an emulated guest that gets much less than a core.
	go test -exec "env CGO_ENABLED=0" -vet=off -race -json -count=1 -tags long -timeout 90m \
		-run "^($tests)\$" -p $((2 * $(nproc))) "${packages[@]}"
}

if (($# == 1)); then
	prepare "$1" >/dev/null
	run_tests "$1" | tee ".cache/test-long-$1.json" | go run ./test/cmd/testsummary
	exit
fi

# A part runs even if an earlier part has failed, so that one run reports every failure.
trap 'exit 130' INT # go test handles Ctrl-C itself, so bash would go on to the next part
failed=()
for part in "${@:?name at least one part}"; do
	SECONDS=0
	test/long.sh "$part" || failed+=("$part")
	echo "test-long: $part took $(((SECONDS + 59) / 60)) min"
done
if ((${#failed[@]})); then
	echo "test-long: failed: ${failed[*]}" >&2
	exit 1
fi

#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Runs each fuzz target of the module for the given duration. Example: fuzz.sh 20s
# It continues after a failure, so that one run reports every failure.
set -euo pipefail
cd "$(dirname "$0")/.."

log=$(mktemp)
trap 'rm -f "$log"' EXIT

# ended_at_time_limit succeeds if the log has no other failure than the end of the fuzzing time. On a busy
# machine, Go's fuzzer can mistake its own time limit for an error. It then has no failing input to write.
ended_at_time_limit() {
	local failure
	failure=$(sed -n '/^--- FAIL: /,/^FAIL$/p' "$log" | sed '1d; $d; s/^ *//')
	[[ $failure == 'context deadline exceeded' ]]
}

targets=0
failed=()
while IFS=: read -r file name; do
	targets=$((targets + 1))
	echo "== $name ($(dirname "$file"))"
	if go test "./$(dirname "$file")" -run '^$' -fuzz "^$name\$" -fuzztime "$1" -fuzzminimizetime 10x 2>&1 | tee "$log"; then
		continue
	fi
	if ended_at_time_limit; then
		echo "$name reached its time limit, and found nothing"
	else
		failed+=("$name")
	fi
done < <(git ls-files --cached --others --exclude-standard '*_test.go' |
	xargs grep -oE '^func Fuzz[A-Za-z0-9_]+' | sed 's/func //' | sort)
if ((${#failed[@]} > 0)); then
	echo "${#failed[@]} of $targets targets failed: ${failed[*]}" >&2
	exit 1
fi
echo "$targets targets, nothing found"
[[ $targets -gt 0 ]]

#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Usage: long-job.sh WORK PART PACKAGE NAME PATTERN
#
# Runs one job of long.sh: the tests that match PATTERN, from the binary that long.sh has built below
# the directory WORK. It prints their events, and appends the job's times to WORK/durations.tsv.
set -euo pipefail
work=$1 part=$2 package=$3 name=$4 pattern=$5
events=$work/$package/$name.json

# A cgroup also counts the CPU time of servers that die with their PID namespace, which time(1) misses.
hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)
cgroup=$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/omen-test-$$
mkdir "$cgroup"
trap 'find "$cgroup" -type d -delete || true' EXIT

status=0
(
	echo 0 >"$cgroup/cgroup.procs"
	cd "$package"
	# The timeout only catches a job that hangs.
	CGO_ENABLED=0 exec go tool test2json -t -p "$package:$name" \
		"$work/$package/${package##*/}.test" -test.v=test2json -test.paniconexit0 -test.timeout=90m -test.run="^($pattern)\$"
) >"$events" || status=1

microseconds=$(sed -n 's/^usage_usec //p' "$cgroup/cpu.stat")
printf '%s\t%s\t%s\t%d\t%d\n' "$part" "$package" "$name" "$SECONDS" $((microseconds / 1000000)) >>"$work/durations.tsv"
flock "$work" cat "$events"
exit "$status"

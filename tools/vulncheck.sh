#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs govulncheck on every Go module of the repository. Fails if code calls a function with a
# known vulnerability, or if a module could not be checked.
#
# Usage: tools/vulncheck.sh DATABASE_URL
set -euo pipefail
cd "$(dirname "$0")/.."

database=${1:?usage: tools/vulncheck.sh DATABASE_URL}
export CGO_ENABLED=0 # as in the shipped programs

# govulncheck would treat any other directory as an empty database, and report no findings.
if [[ $database == file://* && ! -s ${database#file://}/index/modules.json ]]; then
	echo "vulncheck: error: $database is not a vulnerability database: it has no index/modules.json" >&2
	echo "vulncheck: hint: set VULNDB to the top directory of a copy of the Go vulnerability database" >&2
	exit 1
fi

# govulncheck exits with this status when it has findings.
readonly found=3

status=0
for module in . tools bench; do
	echo "Checking $module/go.mod"
	result=0
	go tool -modfile=tools/go.mod govulncheck -C "$module" -db "$database" ./... || result=$?
	case $result in
	0) ;;
	"$found") status=$found ;;
	*)
		echo "vulncheck: error: $module/go.mod was not checked" >&2
		echo "vulncheck: hint: if $database is unreachable, set VULNDB to the URL of a mirror" >&2
		exit 1
		;;
	esac
done
exit "$status"

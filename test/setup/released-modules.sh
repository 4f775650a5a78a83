#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Downloads the Go modules of a released commit, for a test that builds it without a network.
#
# Usage: released-modules.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/../.."

if ! git cat-file -e "$1^{commit}" 2>/dev/null; then
	echo "setup: error: this clone lacks the commit $1" >&2
	echo "setup: hint: git fetch --unshallow" >&2
	exit 1
fi
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git archive "$1" go.mod go.sum | tar -x -C "$source"
go -C "$source" mod download

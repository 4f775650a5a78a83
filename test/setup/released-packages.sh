#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Builds the packages of a released commit from the git history, and prints the directory that
# holds them. The result is cached in OMEN_CACHE (default /var/cache/omen).
#
# Usage: released-packages.sh COMMIT
set -euo pipefail
umask 022
cd "$(dirname "$0")/../.."

if ! commit=$(git rev-parse --quiet --verify "$1^{commit}"); then
	echo "setup: error: this clone lacks the commit $1" >&2
	echo "setup: hint: git fetch --unshallow" >&2
	exit 1
fi
arch=$(go env GOARCH)
cache=${OMEN_CACHE:-/var/cache/omen}/released
out=$cache/$commit-$arch

mkdir -p "$cache"
exec 9>"$out.lock"
flock 9
if [[ ! -d $out ]]; then
	source=$(mktemp -d "$cache/.source.XXXXXX")
	trap 'rm -rf "$source"' EXIT
	git archive "$commit" | tar -x -C "$source"
	# Only this machine's architecture is needed, which halves the build time.
	sed -i "s/^var architectures = .*/var architectures = []string{\"$arch\"}/" "$source"/tools/package/*.go
	# Without VERSION and MAKEFLAGS, the commit is built with its own default version.
	env -u VERSION -u MAKEFLAGS SOURCE_DATE_EPOCH="$(git log -1 --format=%ct "$commit")" make -C "$source" packages >&2
	mv "$source/dist/out" "$out"
fi
echo "$out"

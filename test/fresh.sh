#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Usage: fresh.sh [TARGET...]
#
# Runs each make target as the first command in a minimal Debian of its own, which has make, Go and
# no caches. The source is a git archive of the last commit. The default targets are those in the
# README, and quick, which runs as an ordinary user.
#
# DEBIAN  the release, 12 (the default) or 13.
set -euo pipefail
umask 022
cd "$(dirname "$0")/.."

if ! commit=$(git rev-parse --verify HEAD); then
	echo "test-fresh: error: this needs a git clone, to archive its last commit" >&2
	exit 1
fi
targets=("$@")
if ((${#targets[@]} == 0)); then
	in_readme=$(grep -oP '^make \K[a-z-]+' README.md | sort -u)
	mapfile -t targets <<<"$in_readme"
	targets+=(quick)
fi
image=debian-${DEBIAN:-12}-fresh
test/setup/debian-root.sh "$image" >/dev/null

work=$(mktemp -d /var/tmp/omen-fresh.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT

for target in "${targets[@]}"; do
	echo "test-fresh: make $target"
	SECONDS=0
	root=$work/$target
	mkdir -p "$root/src"
	tar -x --numeric-owner -f ".cache/$image.tar" -C "$root"
	git archive "$commit" | tar -x -C "$root/src"
	command=(make "$target")
	if [[ $target == quick ]]; then
		command=(setpriv --reuid=nobody --regid=nogroup --clear-groups env HOME=/tmp/home "${command[@]}")
	fi
	EMPTY_CACHES=yes test/cmd/demo/fresh-system.sh "$root" "${command[@]}" | tee "$work/output"
	if [[ $target == demo && $(tail -n 1 "$work/output") != "demo: ok" ]]; then
		echo "test-fresh: error: the demo did not end with \"demo: ok\"" >&2
		exit 1
	fi
	echo "test-fresh: make $target passed after $SECONDS s"
	rm -rf --one-file-system "$root"
done
echo "test-fresh: ok"

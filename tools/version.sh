#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Prints the development version of this source tree. A release sets VERSION instead.
#
#   v0.3.0-dev.TIME.COUNT.gCOMMIT                 a commit
#   v0.3.0-dev.TIME.COUNT.gCOMMIT.DIGEST.dirty    with uncommitted changes
#   v0.3.0-dev.TIME.0.gCOMMIT.DIGEST.nogit        unpacked from git archive
#   v0.3.0-dev.0.0.unknown.DIGEST.nogit           any other copy without git
#
# TIME is the latest commit time in the history, in UTC. It comes first because it is also available
# in shallow clones and archives. COUNT is the number of commits. It orders commits that share a
# time, as they do after a rebase. DIGEST distinguishes different contents. It is decimal and comes
# before the last identifier, because OpenBao would otherwise sort a modified tree below its commit.
#
# With --archive-time, it prints the commit time that git archive has recorded, in Unix seconds, or
# nothing if this tree is not from an archive.
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C

# git archive fills this in, see .gitattributes.
# shellcheck disable=SC2016
archived='$Format:%ct %H$'

if [[ ${1-} == --archive-time ]]; then
	[[ -e .git || ! $archived =~ ^[0-9]+ ]] || echo "${BASH_REMATCH[0]}"
	exit
fi

# The checkout may belong to another user. Trusting it is safe, because the user who builds it runs
# its code anyway.
git() { command git -c safe.directory="$(pwd -P)" -c log.showSignature=false "$@"; }

utc() { date -u -d "@$1" +%Y%m%d%H%M%S; }

# digest prints a decimal hash of its input.
digest() {
	local sum
	sum=$(sha256sum)
	echo $((16#${sum:0:8}))
}

# uncommitted describes all changes since the last commit, without writing to .git.
uncommitted() {
	git diff-index --patch --binary HEAD -- &&
		git ls-files -z --others --exclude-standard | hash_files
}

# hash_files prints the checksums of the regular files among the NUL-separated paths on its input.
hash_files() {
	sort -z | while IFS= read -r -d '' path; do
		[[ ! -f $path ]] || printf '%s\0' "$path"
	done | xargs -0 -r sha256sum --
}

prefix=$(sed -n 's/^const Development = "\(.*\)"$/\1/p' internal/util/buildinfo/build.go)
: "${prefix:?not found in internal/util/buildinfo/build.go}"

if [[ -e .git ]] && type -P git >/dev/null; then
	time=$(git log --format=%ct HEAD -- | sort -n | tail -n 1)
	count=$(git rev-list --count HEAD --)
	commit=$(git rev-parse HEAD)
	changes=$(uncommitted)
	version=$prefix.$(utc "$time").$count.g${commit:0:7}
	[[ -z $changes ]] || version+=.$(digest <<<"$changes").dirty
else
	contents=$(find . \( -path ./.git -o -path ./bin -o -path ./.cache -o -path ./dist/out \) -prune -o -print0 | hash_files | digest)
	if [[ $archived =~ ^([0-9]+)\ ([0-9a-f]{7}) ]]; then
		version=$prefix.$(utc "${BASH_REMATCH[1]}").0.g${BASH_REMATCH[2]}.$contents.nogit
	else
		echo "warning: the commit of this tree is unknown, so its version sorts below other development builds. Set VERSION to override it." >&2
		version=$prefix.0.0.unknown.$contents.nogit
	fi
fi
echo "$version"

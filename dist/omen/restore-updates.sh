# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# See keep-updates.sh. The files keep their paths, so the site's units need no change.
updates=/usr/share/omen/updates
if [ -d "$updates.kept" ]; then
	mkdir -p "$updates"
	cp -p "$updates.kept"/* "$updates/"
	rm -r "$updates.kept"
	cat >&2 <<END
omen: This package no longer has $updates/omen-updates.sh, which this machine runs.
omen: Your copy stays there and keeps working, but "omen status" no longer reports its failures.
omen: attest_programs replaces it. The steps are in /usr/share/doc/omen/CHANGELOG.md.
END
fi

#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Usage: repository.sh DIRECTORY URL PACKAGES
# Builds a signed apt repository, and makes it this host's only source. Version 1 of each package pN has ten
# programs. The package p0 also has the versions 2 and 3.
set -eu
url=$2 packages=$3
mkdir -p "$1"
cd "$1"

build() {
	rm -rf tree
	mkdir -p tree/DEBIAN tree/usr/bin
	for program in 0 1 2 3 4 5 6 7 8 9; do
		printf '#!%s %s %s' "$1" "$2" $program >"tree/usr/bin/$1-$program"
	done
	printf 'Package: %s\nArchitecture: amd64\nVersion: %s\nMaintainer: Test <test@example.test>\nDescription: test\n' "$1" "$2" >tree/DEBIAN/control
	file=$1_$2.deb
	dpkg-deb -Zgzip --build tree "$file" >/dev/null
	cat tree/DEBIAN/control
	printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' "$file" "$(stat -c %s "$file")" "$(sha256sum "$file")"
}

{
	for number in $(seq 0 $((packages - 1))); do
		build "p$number" 1
	done
	build p0 2
	build p0 3
} >Packages

mkdir -m 0700 gnupg
export GNUPGHOME="$PWD/gnupg"
gpg --batch --passphrase '' --quick-generate-key repository@example.test ed25519 sign never
gpg --armor --export >key.asc
printf 'Date: %s\nSHA256:\n %.64s %s Packages\n' "$(date -Ru)" "$(sha256sum Packages)" "$(stat -c %s Packages)" | gpg --clearsign >InRelease
gpgconf --kill gpg-agent

mount -t tmpfs tmpfs /etc/apt
echo "deb [signed-by=$PWD/key.asc] $url ./" >/etc/apt/sources.list

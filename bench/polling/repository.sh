#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Usage: repository.sh DIRECTORY PACKAGES SMALL_PACKAGES
# Builds two signed apt repositories below DIRECTORY. The repository "other" is empty, and "main" has these packages:
#
#   pN      ten programs; p0 also has the versions 2 and 3
#   kernel  3,800 modules
#   smallN  one program, with the content that testnet's Keylime agents measure
#   broken  the same
#
# Further entries give the index the size of Debian's.
set -eu
packages=$2 small_packages=$3
mkdir -p "$1/main" "$1/other"
cd "$1/main"

# pack NAME VERSION turns the directory tree into a package, and prints its entry.
pack() {
	mkdir tree/DEBIAN
	printf 'Package: %s\nArchitecture: amd64\nVersion: %s\nMaintainer: Test <test@example.test>\nDescription: test\n' "$1" "$2" >tree/DEBIAN/control
	file=$1_$2.deb
	dpkg-deb -Zgzip --build tree "$file" >/dev/null
	cat tree/DEBIAN/control
	printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' "$file" "$(stat -c %s "$file")" "$(sha256sum "$file")"
	rm -r tree
}

build() {
	mkdir -p tree/usr/bin
	for program in 0 1 2 3 4 5 6 7 8 9; do
		printf '#!%s %s %s' "$1" "$2" $program >"tree/usr/bin/$1-$program"
	done
	pack "$1" "$2"
}

build_kernel() {
	modules=tree/usr/lib/modules/6.12.57+deb13-amd64/kernel/drivers/net/wireless/intel/iwlwifi
	mkdir -p "$modules"
	for module in $(seq 3800); do
		printf '\177ELF%s' "$module" >"$modules/module_$module.ko"
	done
	pack kernel 1
}

build_small() {
	printf 'the content of /usr/bin/%s' "$1" | install -D /dev/stdin "tree/usr/bin/$1"
	pack "$1" 1
}

print_further_entries() {
	awk 'function hex(digits, text) {
		while (length(text) < digits) text = text sprintf("%04x", rand() * 65536)
		return text
	}
	BEGIN {
		for (n = 0; n < 69000; n++) {
			name = "libfurther-package" n
			print "Package: " name "\nSource: further" n "\nVersion: 1.2.3-4+deb13u1\nInstalled-Size: 1234"
			print "Maintainer: Debian Further Packages Maintainers <further-packages@lists.example.test>\nArchitecture: amd64"
			print "Depends: libc6 (>= 2.38), libgcc-s1 (>= 3.0), libstdc++6 (>= 14), libssl3t64 (>= 3.0.0), zlib1g (>= 1:1.1.4)"
			print "Description: a library that no host of the benchmark installs\nMulti-Arch: same"
			print "Homepage: https://www.example.test/projects/further" n "\nDescription-md5: " hex(32)
			print "Tag: devel::library, implemented-in::c++,\n role::shared-lib\nSection: libs\nPriority: optional"
			print "Filename: pool/main/f/further" n "/" name "_1.2.3-4+deb13u1_amd64.deb\nSize: 123456"
			print "MD5sum: " hex(32) "\nSHA256: " hex(64) "\n"
		}
	}'
}

{
	for number in $(seq 0 $((packages - 1))); do
		build "p$number" 1
	done
	build p0 2
	build p0 3
	build_kernel
	for number in $(seq 0 "$small_packages"); do
		build_small "small$number"
	done
	build_small broken
	print_further_entries
} >Packages
cd ..
: >other/Packages

mkdir -m 0700 gnupg
export GNUPGHOME="$PWD/gnupg"
gpg --batch --passphrase '' --quick-generate-key repository@example.test ed25519 sign never
gpg --armor --export >key.asc
for index in main/Packages other/Packages; do
	printf 'Date: %s\nSHA256:\n %.64s %s Packages\n' "$(date -Ru)" "$(sha256sum $index)" "$(stat -c %s $index)" | gpg --clearsign >"${index%/*}/InRelease"
done
gpgconf --kill gpg-agent

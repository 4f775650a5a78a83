#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Builds and caches the Debian 12 guest of "make test-vm". .cache/debian-secure-boot is a symlink
# to a directory (600 MB) with:
#
#   root.tar  the root file system, as of the last point release
#   esp.img   an EFI system partition with Debian's signed shim and GRUB
#   updates/  a signed apt repository with the security updates since then, including a kernel
#
# Needs root, and a Debian mirror on the first run. debian-root.sh installs the required tools.
#
# OMEN_CACHE  the cache directory (default /var/cache/omen).
set -euo pipefail
umask 022

# shellcheck source=test/setup/cache.sh
. "$(dirname "$0")/cache.sh"

# With apt-utils, apt runs debconf's scripts under temporary names, as on a standard installation.
packages="systemd,systemd-sysv,dbus,udev,kmod,iproute2,e2fsprogs,apt,apt-utils,openssh-server,tzdata"
packages+=",linux-image-cloud-amd64,initramfs-tools,zstd,shim-signed,grub-efi-amd64-signed,grub2-common,mokutil"
packages+=",python3,tpm2-tools,nginx-light"

# bootstrap ROOT UPDATES installs the point release into ROOT, and downloads its updates.
bootstrap() {
    mkdir -p "$2/partial"
    # A small initrd saves minutes under emulation.
    # shellcheck disable=SC2016 # mmdebstrap sets $1 and its own variable.
    UPDATES=$2 mmdebstrap --quiet --variant=essential --include="$packages" \
        --aptopt='APT::Default-Release "bookworm"' --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' \
        --setup-hook='mkdir -p "$1/etc/initramfs-tools/conf.d"' \
        --setup-hook='printf "MODULES=list\nCOMPRESSLEVEL=1\nRESUME=none\n" >"$1/etc/initramfs-tools/conf.d/small"' \
        --customize-hook='rm "$1/etc/apt/apt.conf.d/99mmdebstrap"' \
        --customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -y dist-upgrade --download-only -o Dir::Cache::archives="$UPDATES"' \
        bookworm "$1"
    rm -r "$2/partial" "$2/lock"
}

# publish_updates DIRECTORY turns a directory of packages into a repository, signed by key.gpg.
publish_updates() (
    cd "$1"
    apt-ftparchive packages . >Packages
    release=$(apt-ftparchive release .)
    GNUPGHOME=$(mktemp -d)
    export GNUPGHOME
    trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
    gpg --quiet --batch --passphrase '' --quick-generate-key mirror@example.test ed25519 sign never
    gpg --export >key.gpg
    gpg --clearsign <<<"$release" >InRelease
)

# make_esp ROOT IMAGE puts shim at the firmware's default path, which needs no boot entry.
make_esp() {
    mkfs.vfat -C "$2" 16384
    mmd -i "$2" ::EFI ::EFI/BOOT ::EFI/debian
    mcopy -i "$2" "$1/usr/lib/shim/shimx64.efi.signed" ::EFI/BOOT/BOOTX64.EFI
    mcopy -i "$2" "$1/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" ::EFI/BOOT/grubx64.efi
    mcopy -i "$2" - ::EFI/debian/grub.cfg <<'END'
search --file --set=root /boot/grub/grub.cfg
set prefix=($root)/boot/grub
configfile $prefix/grub.cfg
END
}

build_image() {
    bootstrap "$1/root" "$1/updates"
    publish_updates "$1/updates"
    make_esp "$1/root" "$1/esp.img"
    tar --numeric-owner -cf "$1/root.tar" -C "$1/root" .
    rm -rf "$1/root"
}

image=$cache/debian-secure-boot-$({ echo "$packages" && declare -f bootstrap publish_updates make_esp build_image; } | digest)
build_once "$image" build_image
link "$image" debian-secure-boot

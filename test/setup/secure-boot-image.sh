#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Builds and caches a guest of "make test-vm". The argument is its Debian release, 12 or 13.
# .cache/debian-NN-secure-boot is a symlink to a directory (600 MB) with:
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
packages+=",linux-image-cloud-amd64,zstd,shim-signed,grub-efi-amd64-signed,grub2-common,mokutil"
packages+=",python3,tpm2-tools,nginx-light"

# A small initrd saves minutes under emulation.
case ${1:-} in
12)
    suite=bookworm python=3.11
    packages+=",initramfs-tools"
    initrd_file=/etc/initramfs-tools/conf.d/small
    initrd_settings=$'MODULES=list\nCOMPRESSLEVEL=1\nRESUME=none'
    ;;
13)
    suite=trixie python=3.13
    packages+=",dracut,ima-evm-utils,keyutils,kexec-tools,cron,openssl"
    initrd_file=/etc/dracut.conf.d/small.conf
    initrd_settings=$'dracutmodules+=" base rootfs-block "\nhostonly=no\nno_kernel=yes\ncompress=cat\ndo_strip=no\ndo_hardlink=no\nearly_microcode=no'
    ;;
*) die "usage: secure-boot-image.sh 12|13" ;;
esac

# bootstrap ROOT UPDATES installs the point release into ROOT, and downloads its updates.
bootstrap() {
    mkdir -p "$2/partial"
    # shellcheck disable=SC2016 # mmdebstrap sets $1 and its own variable.
    UPDATES=$2 FILE=$initrd_file SETTINGS=$initrd_settings mmdebstrap --quiet --variant=essential --include="$packages" \
        --aptopt="APT::Default-Release \"$suite\"" --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' \
        --setup-hook='mkdir -p "$1${FILE%/*}" && echo "$SETTINGS" >"$1$FILE"' \
        --customize-hook='rm "$1/etc/apt/apt.conf.d/99mmdebstrap"' \
        --customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -y dist-upgrade --download-only -o Dir::Cache::archives="$UPDATES"' \
        "$suite" "$1"
    rm -r "$2/partial" "$2/lock"
}

# install_python_agent ROOT puts Keylime's last Python agent into /opt/keylime-agent, with the
# dependencies for the guest's version of Python.
install_python_agent() {
    local target=$1/opt/keylime-agent venv=$checkout/.cache/venv
    local options=(install --quiet --disable-pip-version-check --no-input --require-hashes --only-binary :all:
        --no-deps --no-compile --python-version "$python" --target "$target")
    "$venv/bin/pip" "${options[@]}" -r "$checkout/test/setup/requirements.txt"
    rm -r "$target"/keylime*
    "$venv/bin/pip" "${options[@]}" --upgrade -r "$checkout/test/setup/requirements-agent.txt"
    cp "$venv"/lib/*/site-packages/gpg.py "$target"
    chroot "$1" python3 -m compileall -qq /opt/keylime-agent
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
    install_python_agent "$1/root"
    publish_updates "$1/updates"
    make_esp "$1/root" "$1/esp.img"
    tar --numeric-owner -cf "$1/root.tar" -C "$1/root" .
    rm -rf "$1/root"
}

describe_image() {
    echo "$suite $packages $initrd_settings"
    declare -f bootstrap install_python_agent publish_updates make_esp build_image
    cat "$checkout"/test/setup/requirements{,-agent}.txt
}

image=$cache/debian-$1-secure-boot-$(describe_image | digest)
build_once "$image" build_image
link "$image" "debian-$1-secure-boot"

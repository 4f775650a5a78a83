#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Builds and caches the guest "programs" of "make test-vm", a Debian 13 server with the standard task
# and cloud-init. .cache/debian-13-programs is a symlink to a directory (1 GB) with:
#
#   root.tar  the root file system
#   release/  the .deb file of each installed package, and of those that the test installs
#   kernel/   the .deb file of a newer kernel
#
# Needs root, and a Debian mirror on the first run. debian-root.sh installs the required tools.
#
# OMEN_CACHE  the cache directory (default /var/cache/omen).
set -euo pipefail
umask 022

# shellcheck source=test/setup/cache.sh
. "$(dirname "$0")/cache.sh"

packages="initramfs-tools,zstd,cloud-init,unattended-upgrades,openssh-server,tpm-udev,dbus,nginx-light"

# prepare ROOT writes the settings that must exist before the packages are installed. A small initrd saves
# minutes under emulation. With only NoCloud, cloud-init contacts no metadata service.
prepare() {
    mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/etc/cloud/cloud.cfg.d"
    printf 'MODULES=list\nCOMPRESSLEVEL=1\nRESUME=none\n' >"$1/etc/initramfs-tools/conf.d/small"
    echo 'datasource_list: [NoCloud]' >"$1/etc/cloud/cloud.cfg.d/99-nocloud.cfg"
    touch "$1/etc/cloud/cloud-init.disabled"
}

# finish ROOT installs the second-newest kernel, and moves apt's downloads next to ROOT. It runs under sh.
finish() {
    local archives="$1/var/cache/apt/archives" kernels old new
    export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
    kernels=$(apt-cache pkgnames linux-image- | grep -x 'linux-image-[0-9].*-cloud-amd64' | sort -V | tail -n 2)
    old=$(echo "$kernels" | head -n 1)
    new=$(echo "$kernels" | tail -n 1)
    apt-get -qq install --download-only "$old" "$new" postfix erlang-base podman crun runc busybox-static
    chroot "$1" sh -c "dpkg --install /var/cache/apt/archives/${old}_*.deb" >/dev/null
    mkdir "$1/../release" "$1/../kernel"
    mv "$archives/$new"_*.deb "$1/../kernel"
    mv "$archives"/*.deb "$1/../release"
}

build_image() {
    # shellcheck disable=SC2016 # mmdebstrap sets $1.
    HOOKS=$(declare -f prepare finish) mmdebstrap --quiet --variant=standard --include="$packages" --skip=essential/unlink \
        --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' \
        --setup-hook='set -e; eval "$HOOKS"; prepare "$1"' \
        --customize-hook='set -e; eval "$HOOKS"; finish "$1"' trixie "$1/root"
    tar --numeric-owner -cf "$1/root.tar" -C "$1/root" .
    rm -rf "$1/root"
}

describe_image() {
    echo "$packages"
    declare -f prepare finish build_image
}

image=$cache/debian-13-programs-$(describe_image | digest)
build_once "$image" build_image
link "$image" debian-13-programs

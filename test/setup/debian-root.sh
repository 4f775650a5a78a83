#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Builds and caches the Debian root file systems that the tests boot. Each is available as the
# symlink .cache/NAME.tar, and is Debian 12 unless stated otherwise.
#
#   debian-root          a basic container (200 MB)
#   debian-services      servers that have a built-in profile (500 MB)
#   debian-programs      more servers that have a built-in profile (700 MB)
#   debian-exim          Exim, which conflicts with Postfix (200 MB)
#   debian-web           nginx and an SSH server (250 MB)
#   debian-tenant        debian-web plus the tool that signs IMA policies (300 MB)
#   debian-automate      debian-web plus Ansible, cloud-init and dnf (400 MB)
#   debian-containers    debian-web on Debian 13, plus Docker, Compose and Podman (700 MB)
#   debian-libvirt       debian-web on Debian 13, plus libvirt, QEMU and swtpm (600 MB)
#   debian-java          Java, which has its own trust store
#   debian-vm            a system with a kernel, for a VM (300 MB)
#   debian-podman        Debian 13 with a kernel, nginx and Podman, for a VM
#   debian-disks         Debian 13 with a kernel, nginx, overlayroot and systemd-cryptenroll, for a VM
#   debian-11, -13       nginx and PostgreSQL on those releases (200 MB each)
#   debian-NN-profiles   every program of Debian 11 or 13 with a built-in profile (1.3 GB each)
#   debian-NN-fresh      minimal Debian 12 or 13, for the README's commands
#   debian-sweep         a small Debian 13 server with apt's indexes, for make package-sweep; built only if named
#
# Needs root, and a Debian mirror on the first run. Later runs are quick.
#
# Arguments such as debian-web limit the script to those roots.
#
# OMEN_CACHE  the cache directory (default /var/cache/omen).
set -euo pipefail
umask 022

root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=test/setup/apt.sh
source "$root/test/setup/apt.sh"
cache=${OMEN_CACHE:-/var/cache/omen}
packages=(mmdebstrap systemd-container util-linux dnf) # test/install reads the rpm repository with dnf
wanted=("$@")
# The VM needs UEFI firmware with measured boot, so it is built only on amd64.
with_vm=$([ "$(dpkg --print-architecture)" != amd64 ] || echo yes)
[ -z "$with_vm" ] || packages+=(qemu-system-x86 ovmf e2fsprogs fdisk dosfstools mtools apt-utils gpg gpg-agent)
# Keylime, in the virtual environment of setup.sh, needs python3 and tpm2-tools.
# rpm is needed to test the .rpm packages.
container="systemd,dbus,python3,python3-gpg,rpm,tpm2-tools"
web="systemd,dbus,apt,ca-certificates,curl,iproute2,nginx-light,openssh-server,openssh-client,sudo,python3,python3-gpg,tpm2-tools"
services="$container,nginx-light,apache2,haproxy,postgresql,mosquitto"
# Docker runs crun in a test host, because runc cannot run without cgroups.
engines="docker.io,docker-cli,docker-compose,iptables,podman,crun,procps,sqlite3"
# The programs with a built-in profile that are not already in $services.
programs="systemd,dbus,tpm2-tools,lighttpd,lighttpd-mod-openssl,caddy,mosquitto,dovecot-imapd,postfix,bind9,unbound,slapd,redis-server,mariadb-server,docker-registry,cockpit-ws,prometheus,prometheus-node-exporter,nats-server,rabbitmq-server"
java="systemd,dbus,ca-certificates,curl,nginx-light,default-jre-headless"
exim="systemd,dbus,tpm2-tools,exim4-daemon-light"
other_release="systemd,dbus,nginx-light,postgresql"
# Debian 11 has no Caddy and no NATS, and its BIND has no TLS.
profiles_11="$other_release,openssl,apache2,haproxy,lighttpd,lighttpd-mod-openssl,mosquitto,dovecot-imapd,postfix,unbound,slapd,redis-server,mariadb-server,docker-registry,cockpit-ws,prometheus,prometheus-node-exporter,rabbitmq-server"
profiles_13="$profiles_11,bind9,caddy,nats-server,p11-kit"
# Exim conflicts with Postfix, so its packages are only downloaded, to /opt/exim.
# shellcheck disable=SC2016 # mmdebstrap sets $1 and the variable.
download_exim='--customize-hook=mkdir -p "$1/opt/exim/partial" && APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -y install --download-only -o Dir::Cache::archives="$1/opt/exim" exim4-daemon-light'
# The prerequisites of make demo, except for Go. Debian 12 is tested as a container without systemd.
fresh="apt,ca-certificates,make"
sweep="systemd,systemd-sysv,dbus,udev,apt,apt-utils,ca-certificates,cron,procps,iproute2,adduser,tzdata"
vm="systemd,dbus,udev,kmod,tpm2-tools,qemu-guest-agent,linux-image-cloud-amd64"
base_options=(--variant=essential
    --dpkgopt=path-exclude=/usr/share/doc/* --dpkgopt=path-exclude=/usr/share/man/*
    --dpkgopt=path-exclude=/usr/share/locale/*)

die() {
    echo "debian-root: error: $1" >&2
    [ -z "${2:-}" ] || echo "debian-root: hint: $2" >&2
    exit 1
}

install_packages() {
    local name missing=()
    for name in "${packages[@]}"; do
        dpkg-query -W -f '${db:Status-Status}\n' "$name" 2>/dev/null | grep -qx installed || missing+=("$name")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    echo "debian-root: installing ${missing[*]}"
    export DEBIAN_FRONTEND=noninteractive
    apt_get -qq update || die "the package lists cannot be updated" "look at the network, then: apt-get update"
    apt_get -qq -y install --no-install-recommends "${missing[@]}" >/dev/null ||
        die "the packages cannot be installed" "as root: apt-get install --no-install-recommends ${missing[*]}"
}

# make_tar runs under the lock. It checks again for the file, which another process may have built
# meanwhile.
make_tar() {
    local tar=$1 work
    shift
    [ ! -e "$tar" ] || return 0
    echo "debian-root: making $tar (about a minute)"
    work=$(mktemp -d "$cache/.debian-root.XXXXXX")
    mmdebstrap --quiet "$@" "$work/root.tar" 2>"$work/log" ||
        { tail -n 20 "$work/log" >&2; rm -rf "$work"; die "mmdebstrap stops" "look at the network"; }
    mv "$work/root.tar" "$tar"
    rm -rf "$work"
}

# build_root NAME PACKAGES [RELEASE [OPTION]] builds a root unless it is cached, and creates its
# symlink.
build_root() {
    local options tar
    [[ ${#wanted[@]} == 0 || " ${wanted[*]} " == *" $1 "* ]] || return 0
    options=("${base_options[0]}" "--include=$2" "${base_options[@]:1}" "${@:4}" "${3:-bookworm}")
    tar=$(realpath -m "$cache")/$1-$(echo "${options[*]}" | sha256sum | cut -c1-16).tar
    if [ ! -e "$tar" ]; then
        mkdir -p "$cache"
        exec 9>"$cache/.debian-root.lock"
        flock -w 900 9 || die "another set-up holds $cache/.debian-root.lock for 15 minutes" "wait for it, or end it"
        make_tar "$tar" "${options[@]}"
        exec 9>&-
    fi
    mkdir -p "$root/.cache"
    ln -sfn "$tar" "$root/.cache/$1.tar"
    echo "debian-root: ready: $root/.cache/$1.tar"
}

main() {
    [ "$(id -u)" = 0 ] || die "root is needed: a system is unpacked and booted" "sudo make test-long"
    install_packages
    build_root debian-root "$container"
    build_root debian-web "$web"
    build_root debian-tenant "$web,ima-evm-utils"
    # Ansible's package modules need python3-apt and dnf. The test signs a copy of the repository with gpg, rpm and createrepo-c.
    # shellcheck disable=SC2016 # mmdebstrap sets $1. With only NoCloud, cloud-init contacts no metadata service.
    build_root debian-automate "$web,ansible-core,python3-apt,cloud-init,dnf,rpm,createrepo-c,gpg,gpg-agent" bookworm '--customize-hook=echo "datasource_list: [NoCloud]" >"$1/etc/cloud/cloud.cfg.d/99-nocloud.cfg" && touch "$1/etc/cloud/cloud-init.disabled"'
    build_root debian-containers "$web,$engines" trixie
    build_root debian-libvirt "$web,libvirt-daemon-system,libvirt-clients,qemu-system-x86,swtpm,swtpm-tools" trixie
    build_root debian-services "$services"
    build_root debian-programs "$programs"
    # shellcheck disable=SC2016 # mmdebstrap sets $1. Java's package needs this directory for its symlinks.
    build_root debian-java "$java" bookworm '--essential-hook=mkdir -p "$1/usr/share/man/man1"'
    build_root debian-exim "$exim"
    build_root debian-11 "$other_release" bullseye
    build_root debian-13 "$other_release" trixie
    build_root debian-11-profiles "$profiles_11,ldap-utils" bullseye "$download_exim"
    build_root debian-13-profiles "$profiles_13" trixie "$download_exim"
    build_root debian-12-fresh "$fresh"
    build_root debian-13-fresh "$fresh,systemd" trixie
    # Packages copy files from /usr/share/doc, and the sweep updates the indexes once for each package.
    [[ ${#wanted[@]} == 0 ]] || build_root debian-sweep "$sweep" trixie '--dpkgopt=path-include=/usr/share/*' --skip=cleanup/apt/lists
    # A hint under test enables systemd-timesyncd, whose package must match systemd's version
    # exactly.
    [ -z "$with_vm" ] || build_root debian-vm "$vm,systemd-timesyncd"
    [ -z "$with_vm" ] || build_root debian-podman "$vm,nginx-light,podman,podman-docker" trixie
    [ -z "$with_vm" ] || build_root debian-disks "$vm,nginx-light,initramfs-tools,zstd,busybox,e2fsprogs,overlayroot,systemd-cryptsetup,cryptsetup-bin" trixie
}

main

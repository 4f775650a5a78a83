#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Usage: fresh-system.sh ROOT COMMAND...
#
# Runs COMMAND in the directory /src of the unpacked Debian system ROOT, in private mount and PID
# namespaces. The system shares this machine's network, its settings for reaching apt, PyPI and
# the Go module proxy, and its Go toolchain. It also shares the Go caches, unless EMPTY_CACHES is set.
set -euo pipefail

if (($$ != 1)); then
    exec unshare --mount --pid --uts --ipc --fork --kill-child "$0" "$@"
fi
root=$(realpath "$1")
shift

# share PATH [OPTIONS] bind-mounts PATH at the same path in the root, if it exists.
share() {
    [[ -e $1 ]] || return 0
    if [[ -d $1 ]]; then mkdir -p "$root$1"; else install -D /dev/null "$root$1"; fi
    mount --bind -o "${2:-ro}" "$1" "$root$1"
}

# copy PATH... copies files into the root. Files in /etc cannot be bind-mounted, because the demo's
# hosts see /etc through an overlay, which hides mounts.
copy() {
    local path
    for path; do
        [[ ! -e $path ]] || cp --recursive --dereference --remove-destination --parents "$path" "$root"
    done
}

mount --bind "$root" "$root"
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
mount --rbind /sys "$root/sys"
mount -t tmpfs -o mode=0755 run "$root/run"

copy /etc/resolv.conf /etc/hosts /etc/pip.conf "$HOME/.config/pip" \
    /etc/ssl/certs/ca-certificates.crt /usr/local/share/ca-certificates
apt-config dump | sed -n '/^Acquire::https\?::Proxy/p' >"$root/etc/apt/apt.conf.d/90proxy"

# The system gets the installed Go, which downloads go.mod's toolchain as it would for a new user. Its
# path here may be in root's home directory, which other users cannot enter.
goroot=/usr/local/go
mkdir -p "$root$goroot"
mount --bind -o ro "$(GOTOOLCHAIN=local go env GOROOT)" "$root$goroot"
go_settings=(GOPROXY GOSUMDB GONOSUMDB)
if [[ -z ${EMPTY_CACHES:-} ]]; then
    share "$(go env GOMODCACHE)" rw
    share "$(go env GOCACHE)" rw
    go_settings+=(GOMODCACHE GOCACHE GOFLAGS)
fi

environment=("PATH=$goroot/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" "HOME=$HOME" LANG=C.UTF-8)
for name in "${go_settings[@]}"; do
    environment+=("$name=$(go env "$name")")
done
for name in GOTOOLCHAIN {http,https,no}_proxy {HTTP,HTTPS,NO}_PROXY PIP_{INDEX_URL,TRUSTED_HOST,CERT,DEFAULT_TIMEOUT}; do
    [[ ! -v $name ]] || environment+=("$name=${!name}")
done

# chroot is not enough: nsenter, which the demo uses, returns to the root of the mount namespace.
cd "$root"
mount --move . /
exec chroot . env --ignore-environment --chdir=/src "${environment[@]}" "$@"

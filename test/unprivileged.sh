#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Usage: unprivileged.sh [FLAG...]
#
# Runs "go test -short ./..." as a new contributor would: as an ordinary user, without the programs
# and files that make setup and make build provide, and without a network. Needs root, to hide them.
set -euo pipefail
umask 022

if ((EUID != 0)); then
	echo "error: root is needed to switch users; as an ordinary user, run make quick" >&2
	exit 1
fi
if (($$ != 1)); then
	go -C "$(dirname "$0")/.." mod download
	exec unshare --mount --net --pid --mount-proc --kill-child "$0" "$@"
fi
cd "$(dirname "$0")/.."
ip link set lo up

# The build cache outlives the run. Root's own cache must not be writable by another user.
home=$(realpath -m "${OMEN_CACHE:-/var/cache/omen}")/unprivileged
install -d "$home"/{source,goroot,modules,overlay}
install -d -o nobody "$home/cache"

# The checkout, Go and its modules may all be in a private home directory.
mount -t tmpfs source "$home/source"
tar -c --anchored --exclude={./.git,./.cache,./bin,./dist/out} . | tar -x -C "$home/source"
chown -R nobody "$home/source"
mount --bind -o ro "$(go env GOROOT)" "$home/goroot"
mount --bind -o ro "$(go env GOMODCACHE)" "$home/modules"

# Programs are deleted only from an overlay, which ends with this mount namespace.
mount -t tmpfs overlay "$home/overlay"
mkdir "$home"/overlay/{upper,work}
mount -t overlay -o "lowerdir=/usr,upperdir=$home/overlay/upper,workdir=$home/overlay/work" overlay /usr
while read -r package program _; do
	[[ $package == util-linux ]] || rm -f /usr/{bin,sbin}/"$program"
done < <(grep -hv '^#' test/setup/packages-*.txt)

cd "$home/source"
# goroot holds the Go that root's settings have selected. The user nobody lacks those settings, and could
# not download the toolchain that go.mod names.
exec setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups env --ignore-environment \
	PATH="$home/goroot/bin:/usr/bin:/bin" HOME="$home/cache" GOMODCACHE="$home/modules" GOPROXY=off GOTOOLCHAIN=local GOGC=400 \
	go test -short -count=1 -vet=off "$@" ./...

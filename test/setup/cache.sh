# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
#
# Part of setup.sh: error messages, and the download cache that all checkouts share.

checkout=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
cache=$(realpath -m "${OMEN_CACHE:-/var/cache/omen}")

# die MESSAGE [HINT] prints an error and exits.
die() {
    echo "setup: error: $1" >&2
    [[ -z ${2:-} ]] || echo "setup: hint: $2" >&2
    exit 1
}

# digest prints a short hash of its input. Cache entries are named after what they are built from,
# so checkouts with different requirements do not disturb each other.
digest() { sha256sum | cut -c1-16; }

is_cached() { [[ -e $1/.complete ]]; }

# build_once DIRECTORY COMMAND... runs COMMAND with the empty DIRECTORY as its last argument,
# unless an earlier run has succeeded.
build_once() {
    local directory=$1
    shift
    if is_cached "$directory"; then return; fi
    if ! mkdir -p "$cache" 2>/dev/null || [[ ! -w $cache ]]; then
        die "cannot write to $cache" "run this as root, or set OMEN_CACHE to a directory that you own"
    fi
    exec 9>"$cache/.lock"
    flock -w 900 9 || die "another setup has held $cache/.lock for 15 minutes" "wait for it, or stop it"
    if ! is_cached "$directory"; then
        echo "setup: creating $directory"
        rm -rf "$directory"
        mkdir "$directory"
        "$@" "$directory"
        touch "$directory/.complete"
    fi
    exec 9>&-
}

# link TARGET NAME points .cache/NAME in the checkout at TARGET.
link() {
    local path=$checkout/.cache/$2
    [[ -L $path || ! -e $path ]] || die "$path is not a symlink" "move it away"
    mkdir -p "$checkout/.cache"
    ln -sfn "$1" "$path"
}

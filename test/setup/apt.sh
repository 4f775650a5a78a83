# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
#
# Part of setup.sh and debian-root.sh: runs apt-get.

# apt_get ARGUMENT... runs apt-get, and repeats it for at most ten minutes while another process holds
# one of its locks, as automatic updates often do after a first boot. apt's own DPkg::Lock::Timeout does
# not cover the lock of the package lists.
apt_get() {
    local errors status has_waited='' deadline=$((SECONDS + 600))
    while :; do
        status=0
        { errors=$(LC_ALL=C apt-get "$@" 2>&1 >&3) || status=$?; } 3>&1
        ((status != 0 && SECONDS < deadline)) || break
        [[ $errors == *"Could not get lock"* ]] || break
        [[ $has_waited ]] || echo "setup: waiting for another process that uses apt" >&2
        has_waited=1
        sleep 2
    done
    [[ -z $errors ]] || echo "$errors" >&2
    return "$status"
}

# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash disable=SC2154 # setup.sh and cache.sh set the shared variables
#
# Part of setup.sh: finds missing system packages on any distribution, and installs them with apt.

# The simulated hosts search only these directories, whatever the caller's PATH is.
system_path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# Debian enables these units on installation. The demo and the tests start their own instances.
units=(nginx.service apache2.service haproxy.service postgresql.service mosquitto.service
    ssh.service ssh.socket tpm2-abrmd.service)
# The lines of packages-*.txt that describe missing packages.
missing=()

# has_apt is true on Debian and its derivatives. Fedora and Arch can have an apt-get too.
has_apt() { [[ -e /etc/debian_version ]] && command -v apt-get >/dev/null; }

# is_installed PROBE evaluates the second column of packages-*.txt.
is_installed() {
    case $1 in
    python:*) "$(find_python)" -c "import ${1#python:}" 2>/dev/null ;;
    /*) compgen -G "$1" >/dev/null ;;
    lib*.so*) [[ $(PATH=$system_path ldconfig -p) == *"$1 "* ]] ;;
    *) PATH=$system_path type -P "$1" >/dev/null ;;
    esac
}

# find_missing_packages LIST... stores the lines for packages that are not installed in $missing.
find_missing_packages() {
    local package probe reason
    missing=()
    while read -r package probe reason; do
        is_installed "$probe" || missing+=("$package $probe $reason")
    done < <(grep -hv '^#' "$@")
}

list_missing_packages() {
    local line package probe reason
    ((${#missing[@]})) || return 0
    echo "setup: these system packages are missing:"
    printf '  %-24s %-36s %s\n' "DEBIAN PACKAGE" PROVIDES PURPOSE
    for line in "${missing[@]}"; do
        read -r package probe reason <<<"$line"
        printf '  %-24s %-36s %s\n' "$package" "$probe" "$reason"
    done
}

install_missing_packages() {
    ((${#missing[@]})) || return 0
    local packages=("${missing[@]%% *}")
    local command="apt-get install --no-install-recommends ${packages[*]}"
    has_apt || die "cannot install packages without apt; nothing was changed" \
        "install your distribution's equivalents of the packages above, then try again"
    ((EUID == 0)) || die "installing packages needs root; nothing was changed" "as root: $command"

    echo "setup: installing them with apt; their services stay stopped and disabled"
    update_package_lists
    check_packaged_python
    install_without_services "${packages[@]}" || die "cannot install the packages" "as root: $command"

    find_missing_packages <(printf '%s\n' "${missing[@]}")
    list_missing_packages
    ((${#missing[@]} == 0)) || die "apt succeeded, but the files above are still missing" \
        "as root: apt-get install --reinstall ${missing[*]%% *}"
}

update_package_lists() {
    apt_get -qq update || die "cannot update the package lists" "check the network, then run: apt-get update"
}

has_unit() { [[ -e /lib/systemd/system/$1 || -e /usr/lib/systemd/system/$1 ]]; }

# install_without_services PACKAGE... installs packages without starting or enabling their services.
# It does not touch services that were already installed.
install_without_services() (
    local unit new=() policy=/usr/sbin/policy-rc.d status=0
    for unit in "${units[@]}"; do
        has_unit "$unit" || new+=("$unit")
    done
    # Package scripts start no service while this file exits with 101.
    if [[ ! -e $policy ]]; then
        trap 'rm -f /usr/sbin/policy-rc.d' EXIT
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod 0755 "$policy"
    fi
    DEBIAN_FRONTEND=noninteractive apt_get -qq -y install --no-install-recommends "$@" >/dev/null || status=$?
    for unit in "${new[@]}"; do
        ! has_unit "$unit" || disable_unit "$unit" || die "cannot disable $unit" "as root: systemctl disable $unit"
    done
    return "$status"
)

disable_unit() {
    if command -v systemctl >/dev/null; then
        systemctl --quiet disable "$1" 2>/dev/null
    else
        DPKG_MAINTSCRIPT_PACKAGE=omen-setup deb-systemd-helper disable "$1"
    fi
}

# install_program PROGRAM PACKAGE provides .cache/PROGRAM without installing PACKAGE, which would
# start a server or register binfmt handlers.
install_program() {
    local program=$1 package=$2 path
    if ! path=$(PATH=$system_path type -P "$program"); then
        has_apt || die "$program is missing" "install your distribution's equivalent of the Debian package $package"
        build_once "$cache/$package" extract_program "$program" "$package"
        path=$cache/$package/$program
    fi
    link "$path" "$program"
}

# extract_program PROGRAM PACKAGE DIRECTORY extracts PROGRAM from PACKAGE. apt verifies the
# download.
extract_program() {
    local program=$1 package=$2 directory=$3 work=$3/work archive
    local packages=("$package")
    update_package_lists
    # Since Debian 13, qemu-user-static has only symlinks into qemu-user.
    if [[ $(apt-cache depends "$package") == *"Depends: qemu-user"* ]]; then packages+=(qemu-user); fi
    # Since Debian 13, promtool has its own package.
    if [[ $(apt-cache depends "$package") == *": promtool"* ]]; then packages=(promtool); fi
    mkdir "$work"
    (cd "$work" && apt-get -qq download "${packages[@]}" 2>log) ||
        die "cannot download $package: $(tail -n 1 "$work/log")" "check the network, then try again"
    for archive in "$work"/*.deb; do
        dpkg-deb --extract "$archive" "$work"
    done
    cp --dereference "$work/usr/bin/$program" "$directory/$program"
    rm -rf "$work"
    "$directory/$program" --version >/dev/null 2>&1 || die "$directory/$program does not run"
}

// SPDX-License-Identifier: Apache-2.0

// Package lsm boots a Debian in which SELinux enforces, and one in which AppArmor
// does, and has services that these confine read certificates that package install lays.
// Its tests run with make test-long.
package lsm

// SPDX-License-Identifier: Apache-2.0

// Package latetpm detects a TPM whose driver loads after a systemd unit has started.
//
// systemd resolves BindPaths= and DeviceAllow= when it starts a unit. A device that appears later
// stays out of reach until the unit restarts, but sysfs shows it. This package only reads sysfs and
// /dev; it never opens a TPM.
package latetpm

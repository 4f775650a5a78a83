// SPDX-License-Identifier: Apache-2.0

// Package latetpm detects a TPM whose driver loads after a systemd unit has started.
//
// systemd resolves BindPaths= and DeviceAllow= when it starts a unit. A device that appears later
// is inaccessible until the unit restarts, but it is visible in sysfs. [Device.Hidden] detects this
// case. The package only reads sysfs and /dev, and never opens a TPM.
package latetpm

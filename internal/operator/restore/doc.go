// SPDX-License-Identifier: Apache-2.0

// Package restore brings a lost machine back from a backup, or replaces OpenBao's storage in place. The shell
// program omen-setup calls its steps, and installs Keylime and turns on the timers between them.
//
// Until the operator confirms, nothing outside the package's own directory changes. The snapshot is opened by
// a second OpenBao that has no network, which provides the archive's key. After the confirmation, a file
// records the progress, so that a later run continues.
//
// Start with [Restore.Begin].
package restore

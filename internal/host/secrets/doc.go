// SPDX-License-Identifier: Apache-2.0

// Package secrets delivers the secrets that agent.toml names, from OpenBao's KV mount to files on a
// tmpfs.
//
// Start with [Manager.Sync] in sync.go, which the agent calls after each login. It reads each secret
// (read.go), stores a TPM-sealed copy on disk (sealedcopy.go), and writes the files (files.go).
// [Manager.ReloadServices] then reloads or restarts the services whose files have changed. After a
// reboot, [Manager.Restore] recreates the files from the sealed copies without using the network.
//
// The package does not log in or open the TPM. The agent provides both through [Login] and [Unsealer].
// If one secret fails, the package still processes the other secrets.
package secrets

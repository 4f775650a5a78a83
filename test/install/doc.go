// SPDX-License-Identifier: Apache-2.0

// Package install runs the commands of docs/install.md and docs/verify.md. It builds two signed
// releases, serves them on loopback, and installs them with real apt and dnf.
//
// The tests need root. Packages are installed only into temporary file systems.
package install

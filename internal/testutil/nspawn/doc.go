// SPDX-License-Identifier: Apache-2.0

// Package nspawn boots Debian containers with systemd-nspawn, for tests that need a real systemd as
// PID 1. A test binary must call [ExecIfLauncher] at the start of TestMain. It can then use
// [NewFixture] or [Container] directly.
//
// [Container.Remove] removes all of a container's processes, cgroups and files.
package nspawn

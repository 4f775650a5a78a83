// SPDX-License-Identifier: Apache-2.0

// Package doctor implements "omen-agent doctor". It finds problems that would prevent a host's
// certificates from being renewed and served, and gives a hint for each problem.
//
// Start reading at doctor.go. [Checks] lists the checks in the order of a renewal, and each topic
// has its own file. [Doctor.Examine] runs each check with a timeout, continues after a problem, and
// skips checks that depend on a failed check. All checks of installed certificates use the same
// agent.State snapshot.
//
// The checks work without a valid configuration. They never install, restart or write anything,
// keep no token or TPM handle, and cause no certificate to be issued. Results may name the location
// of a secret, but never contain its value.
package doctor

// SPDX-License-Identifier: Apache-2.0

// Package doctor finds what would keep a host's certificates from being renewed and served, and
// gives a remedy for each finding.
//
// [Checks] lists the checks in the order of a renewal, and each subject has a file. Checks of
// installed certificates judge the one agent.State. [Doctor.Examine] runs each check with a timeout,
// goes on after a problem, and skips the checks that depend on a failed one.
//
// It needs no valid configuration. It never installs, restarts or writes anything, keeps neither
// token nor handle, and has nothing issued. It says where secrets are, never what they are.
package doctor

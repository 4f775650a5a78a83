// SPDX-License-Identifier: Apache-2.0

// Package load generates login load on an OpenBao server and measures logins per second. Start
// reading at [Plan.Compare].
//
// Login methods are compared in short, alternating time slices on the same server, so that other
// load on the machine affects all methods equally.
//
// Each client keeps its own connection open, just as each host of a fleet has its own. The measured
// time of a login therefore excludes connection setup.
package load

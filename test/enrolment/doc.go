// SPDX-License-Identifier: Apache-2.0

// Package enrolment tests how omen apply enrols TPMs that store no EK certificate, or whose chain
// is incomplete. It runs the real programs over SSH, with a local server in place of the vendors'
// services. The tests have a private network without a route, so they cannot reach a real vendor.
package enrolment

// SPDX-License-Identifier: Apache-2.0

// Package report defines the status report that a host sends to OpenBao. A report describes the
// host's agent and certificates, and whether services are serving those certificates. Operators
// compare it with the fleet file. Start with [Report] and [Decode].
//
// A report is not verified. It grants no permissions and never affects a login. This package
// performs no I/O and does not read the clock.
package report

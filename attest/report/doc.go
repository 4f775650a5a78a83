// SPDX-License-Identifier: Apache-2.0

// Package report is what a host tells OpenBao about itself: its agent, its certificates, and
// whether services present them. Operators compare it with the fleet file.
//
// A report is the host's own word. It gives no rights, and no login is decided by it. This package
// is pure: it reads no file and asks no clock.
package report

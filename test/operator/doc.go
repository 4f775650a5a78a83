// SPDX-License-Identifier: Apache-2.0

// Package operator types what operators type day by day, on a real OpenBao with hosts that
// log in. It has tests alone.
package operator

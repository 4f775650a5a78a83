// SPDX-License-Identifier: Apache-2.0

// Package snapshot reads the state of a fleet from OpenBao. It changes nothing.
package snapshot

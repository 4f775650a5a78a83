// SPDX-License-Identifier: Apache-2.0

// Package audit implements "omen audit", which finds ways to get a host's names without its TPM. Start
// reading at [Run].
package audit

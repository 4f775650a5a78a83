// SPDX-License-Identifier: Apache-2.0

// Package admin plans the commands for single hosts: joining, approval, quarantine, revocation,
// removal, TPM replacement and baselines.
package admin

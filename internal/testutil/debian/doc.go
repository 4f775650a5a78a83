// SPDX-License-Identifier: Apache-2.0

// Package debian prepares and inspects Debian systems with omen-agent and the Keylime agent, for
// tests that boot such a system. [Root] installs files and packages before the boot. [Host] queries
// and checks the running system, which can be a container or a VM.
//
// The package does not boot anything itself, and does not change files outside the root directory.
package debian

// SPDX-License-Identifier: Apache-2.0

// Package keylimecontroller keeps Keylime's verifier in sync with the hosts in OpenBao. It runs
// inside omen-agent on the host that has the Keylime tenant's certificate.
//
// Start reading at poll.go. Each poll has these steps:
//
//   - Read the hosts from OpenBao, the agents from the verifier, and the registrations from the
//     registrar (registrations.go).
//   - Determine which TPM each agent in the verifier belongs to (identify.go).
//   - Tell policy violations from power losses and other failures (failure.go, pushhistory.go), and
//     find the files of a violation (violatingfiles.go).
//   - Compute each host's state (host.go, enforced.go, stall.go, ima*.go).
//   - For hosts with attest_programs, answer their package lists and select their policies (programs.go,
//     additions.go). Jobs in the background build those policies (policy*.go, hostpolicy.go, kernels.go), and the
//     poll deletes those that are no longer needed (sweep.go). A new list causes a poll at once (wake.go).
//   - Add the agents that are new, have new settings, have lost power, or were given up as
//     unreachable (add.go, policies.go, rollout.go).
//   - Report the changes to OpenBao, and raise alarms for unattested and restricted hosts (lapses.go,
//     restrictions.go).
//   - Restart a verifier that has stopped polling, if it runs on this host (stall.go).
//   - If quarantine = true, request a quarantine for hosts with a proven violation (violations.go,
//     quarantine.go, suspension.go).
//
// The controller modifies Keylime's records only for hosts with an "attest" setting in fleet.toml. Unless an
// operator has requested a reset, the only failure that it clears is one from a power loss. It
// stores nothing locally except its alarms and the time of that restart.
package keylimecontroller

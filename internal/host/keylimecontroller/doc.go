// SPDX-License-Identifier: Apache-2.0

// Package keylimecontroller keeps Keylime's verifier in sync with the hosts in OpenBao. It runs
// inside omen-agent on the host that has the Keylime tenant's certificate.
//
// Start reading at poll.go. Each poll has these steps:
//
//   - Read the hosts from OpenBao, the agents from the verifier, and the registrations from the
//     registrar (registrations.go).
//   - Determine which TPM each agent in the verifier belongs to (identify.go).
//   - Compute each host's state (host.go).
//   - Add the agents that are new, have new settings, or were given up as unreachable (add.go,
//     policies.go).
//   - Report the changes to OpenBao.
//   - If quarantine = true, request a quarantine for hosts that keep failing attestation
//     (quarantine.go).
//
// The controller modifies Keylime only for hosts with an "attest" setting in fleet.toml. It never
// clears a failed attestation unless an operator has requested a reset. It stores nothing locally
// except its alarms.
package keylimecontroller

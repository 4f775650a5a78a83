// SPDX-License-Identifier: Apache-2.0

// Package controller keeps Keylime's verifier in step with the hosts in OpenBao. It runs inside
// omen-agent on the host that has the certificate of Keylime's tenant.
//
// Each poll has these steps; start reading at poll.go:
//
//  1. Read the hosts from OpenBao, the agents from the verifier, and the registrations from the
//     registrar (registrations.go).
//  2. Find out which TPM each agent in the verifier belongs to (identify.go).
//  3. Work out each host's state (host.go). For a host with attest, add its agent if it is new, has new
//     settings, or was given up as unreachable (add.go, policies.go).
//  4. Report the changes to OpenBao.
//  5. With quarantine = true, ask OpenBao to quarantine the hosts that keep failing (quarantine.go).
//
// The controller changes Keylime only for hosts with attest. It never clears a failed attestation
// unless an operator has asked for that, and it stores nothing on its host but alarms.
package controller

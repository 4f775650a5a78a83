// SPDX-License-Identifier: Apache-2.0

// Package keylime tests that Keylime keeps attesting a host while omen-agent manages its
// certificates. A real Keylime agent, which shares a software TPM with omen-agent, attests to the
// real verifier.
//
// By default the agent is Keylime's last Python agent. make test-keylime-agent runs the same
// tests, and those with the build tag keylimeagent, against a Rust agent.
package keylime

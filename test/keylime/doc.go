// SPDX-License-Identifier: Apache-2.0

// Package keylime tests that Keylime keeps attesting a host while omen-agent manages its
// certificates. A real Keylime agent, which shares a software TPM with omen-agent, attests to the
// real verifier. The tests also cover omen-agent's Keylime controller, quarantine, and CA rotation.
//
// The tests need root, the servers that "make setup" installs, and the programs that "make build"
// writes. They run with "make test-long", or with "go test -tags long ./test/keylime". By default
// they use Keylime's last Python agent. "make test-keylime-agent" runs them against a Rust agent,
// together with the tests that have the build tag keylimeagent.
//
// Start with newTestEnv in env_test.go. This package contains only tests.
package keylime

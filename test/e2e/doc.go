// SPDX-License-Identifier: Apache-2.0

// Package e2e tests omen-agent end to end. It runs the programs in bin/ as an operator would, on
// simulated hosts (see internal/testutil/testnet) with software TPMs, against a real OpenBao with
// the real plugin and a real Keylime. The tests check only what can be observed from outside: exit
// codes, output, files, served certificates, and which clients can connect. They stay inside the
// private test network, and they poll for conditions instead of sleeping.
//
// The tests need root, the servers that "make setup" installs, and the programs that "make build"
// writes. Run them with "make test", or with "go test ./test/e2e". Tests with the build tag long
// run with "make test-long". Tests with the build tag keylimeagent need the Rust Keylime agents,
// and run with "make test-keylime-agent".
//
// Most tests share one OpenBao and add their own hosts. Start with sharedEnv in env_test.go and
// addHost in host_test.go. This package contains only tests.
package e2e

// SPDX-License-Identifier: Apache-2.0

// Package faults tests renewals while the network, OpenBao, the TPM or the disk fails at each step.
// It runs the programs in bin/ on simulated hosts (see internal/testutil/testnet). After every
// fault, the service must still present its previous certificate, and "omen-agent status" must name
// the failed step. Once the fault is over, omen-agent must recover by itself and leave no temporary
// files or TPM objects.
//
// The tests need root, the servers that "make setup" installs, and the programs that "make build"
// writes. They run with "make test-long", or with "go test -tags long ./test/faults". Outages are
// slow because "omen-agent run" backs off between attempts, so all hosts go through their outages
// at the same time. The tests observe the programs only from outside, and stay inside the private
// test network.
//
// Start with newTestEnv in env_test.go. The proxies that inject faults are in netproxy_test.go and
// tpmproxy_test.go. This package contains only tests.
package faults

// SPDX-License-Identifier: Apache-2.0

// Package takeover tests that omen-agent can take over the certificates of real servers. It
// generates scenarios that cover every pair of properties that an existing setup can have; see the
// type scenario. The same rules apply to all of them:
//
//   - If a handshake succeeded before, a handshake succeeds afterwards.
//   - The new certificate is served, and the exit code is 0. Only if the server cannot use the new
//     certificate, the old certificate is served, the old files are restored, and the exit code is
//     8.
//   - A service that was running before is running afterwards.
//
// The tests need root, and the servers that "make setup" installs. "make test" runs eight scenarios
// on hosts without systemd. "make test-long" runs all scenarios in containers with systemd, which
// need the packages in dist/out and the root file systems from test/setup/debian-root.sh. After
// those targets have built everything, you can run this suite by itself:
//
//	sudo go test ./test/takeover
//	sudo go test -tags long -timeout 4h ./test/takeover
//
// The package contains only tests. Start reading at scenario_test.go, then checkTakeover in
// takeover_test.go.
package takeover

// SPDX-License-Identifier: Apache-2.0

// Package systemd tests package install, the agent's units and its .deb and .rpm packages against a
// real systemd.
//
// The test binary boots Debian 12 in a container with its own network, and runs itself inside as
// root. Keylime's verifier and registrar run there from Keylime's own units.
// test/cmd/fake-keylime-agent replaces Keylime's Rust agent, but systemd and D-Bus are real.
//
// The tests have the build tag long, because they take minutes. They need root, the packages in
// dist/out, and the files from test/setup/setup.sh and test/setup/debian-root.sh. "make test-long"
// builds these and runs the tests. After that, you can run this suite by itself:
//
//	sudo go test -race -count=1 -tags long -timeout 4h ./test/systemd
//
// The container, its cgroups and its root directory are removed however the test ends. The tests
// never touch a unit outside the container.
//
// Start reading at main_test.go, then fixture_test.go.
package systemd

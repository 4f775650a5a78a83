// SPDX-License-Identifier: Apache-2.0

// Package install runs the commands of package-repository.md and verify-release.md in dist.
// It builds two signed releases, serves them on loopback, and installs them with real apt and dnf.
// Start reading at TestInstallFromRepository.
//
// The tests need root, and dnf and the Debian image from test/setup/debian-root.sh. Packages are
// installed only into temporary file systems. Run the tests with "make test-long", or with "go test
// -tags long ./test/install".
//
// agentimage_test.go and containerfiles_test.go are quick, and part of "make test". They test the guards
// of the scripts in dist/keylime.
package install

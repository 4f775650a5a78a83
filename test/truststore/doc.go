// SPDX-License-Identifier: Apache-2.0

// Package truststore tests how omen-agent manages Debian's system trust store. The agent adds the
// fleet's root CAs, follows a CA rotation, and removes the roots again. It runs both manually and
// in its unit's sandbox, in a systemd-nspawn container. The test uses curl and Java's keytool to
// check which roots are trusted.
//
// The test has the build tag long. It needs root, bin/omen-agent, and the root file system from
// test/setup/debian-root.sh. "make test-long" builds these and runs the test. After that, you can
// run this suite by itself:
//
//	sudo go test -tags long ./test/truststore
package truststore

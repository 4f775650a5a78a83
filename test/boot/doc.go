// SPDX-License-Identifier: Apache-2.0

// Package boot tests Omen's Debian packages across reboots of a systemd-nspawn container. It boots
// with OpenBao reachable and unreachable, with a renewal due, and without any certificate. It also
// tests joining, secrets, auto-unseal, and every built-in profile with the real program on Debian
// 11 to 13.
//
// The tests have the build tag long. They need root, the packages in dist/out, and the root file
// systems from test/setup/debian-root.sh. "make test-long" builds these and runs the tests. After
// that, you can run this suite by itself:
//
//	sudo go test -tags long -timeout 4h ./test/boot
//
// Start reading at host_test.go, then boot_test.go.
package boot

// SPDX-License-Identifier: Apache-2.0

// Package lsm tests that services confined by a Linux security module can read the certificates
// that package install writes. The test binary boots Debian in QEMU twice, with SELinux and with
// AppArmor enforcing, and runs itself in each guest.
//
// The tests have the build tag long and run only on amd64. They need QEMU and the disk image from
// test/setup/confined-disk.sh. "make test-long PARTS=guests" provides these and runs the tests.
// After that, you can run this suite by itself:
//
//	sudo go test -tags long -timeout 4h ./test/lsm
//
// Start reading at main_test.go, then confined_test.go.
package lsm

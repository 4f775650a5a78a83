// SPDX-License-Identifier: Apache-2.0

// Package vm tests Omen's packages in a QEMU virtual machine, for behavior that a container cannot
// reproduce. The VM has a real kernel with its TPM driver behind /dev/tpmrm0, UEFI firmware (OVMF)
// that measures the boot and keeps an event log, and udev. The tests also cover network startup,
// suspend, clock changes, a long power outage, Podman containers, an overlay root and an encrypted disk.
//
// QEMU uses KVM if that works, and emulation otherwise. The tests use only their own test network,
// and leave no process behind.
//
// The tests have the build tag long and run only on amd64. They need root, the packages in
// dist/out, and QEMU, OVMF and the root file systems from test/setup/debian-root.sh. "make
// test-long PARTS=guests" provides these and runs the tests. After that, you can run this suite by
// itself:
//
//	sudo go test -tags long -timeout 4h ./test/vm
//
// Start reading at vm_test.go, then host_test.go.
package vm

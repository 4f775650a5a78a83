// SPDX-License-Identifier: Apache-2.0

// Package crash tests that Omen's changes to a host are atomic. It covers installing and
// uninstalling certificates, recovery at boot, joining, secrets, the trust store and auto-unseal.
//
// The helper commands once and agentonce each perform a single operation. The tests run them under
// strace, which kills them before a file system call or fails the call with a disk error. The tests
// also replay the traced calls onto a simulated disk that loses power between two calls and may
// drop whatever was not fsynced.
//
// After each fault, every file that services read must be complete. After a reboot, the files must
// all belong to one certificate set, old or new. The next installation must succeed and clean up.
// Recovery at boot must itself survive being killed, and must work on a full disk.
//
// The tests need root, strace, python3, swtpm and OpenBao, which "make setup" installs. They never
// touch the real host's files, because they run on a tmpfs in their own mount, network and PID
// namespaces. By default they try a sample of the faults in one renewal, and a few chosen faults.
// The build tag long adds the other scenarios, and many more faults:
//
//	sudo go test ./test/crash
//	sudo go test -tags long -timeout 4h ./test/crash
//
// Start reading at scenario_test.go, then kill_test.go. Only the once command imports this package.
package crash

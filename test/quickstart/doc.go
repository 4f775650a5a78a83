// SPDX-License-Identifier: Apache-2.0

// Package quickstart follows the documentation on fresh Debian containers that have a real systemd
// and a software TPM.
//
// Start with TestFirstHour. It follows the nginx guide on an OpenBao server until two web hosts
// serve their certificates, and counts the commands that the operator had to type.
// Other tests run OpenBao and Keylime on one host, install OpenBao from its setup guide, use the
// example agent.toml, run the commands that hints suggest, upgrade from released packages, and
// enrol hosts with Ansible and cloud-init.
//
// The tests need root, systemd-nspawn, the images from test/setup/debian-root.sh, and the packages
// in dist/out. "make test-long" builds the images and packages, and runs the tests.
//
// The tests with the build tag keylimeagent also need Keylime's Rust agents. They take fresh hosts
// to the attested state in pull and push mode, and follow the migration guide. Run them with "make
// test-keylime-agent".
//
// The tests with the build tag vm follow the Keylime guides on virtual machines with IMA, through
// reboots, a power cut and updates. Start at vm_programs_test.go for attest_programs, and at
// vm_life_test.go for Secure Boot and named policies. Run them with "make test-vm". An emulated
// guest needs a free core.
package quickstart

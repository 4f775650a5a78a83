// SPDX-License-Identifier: Apache-2.0

// Package openssl tests that unmodified programs can use Omen's TPM-resident keys through the
// tpm2-openssl provider. It covers "openssl s_server" with the provider from Debian 12, and
// Python's ssl module, as both server and client, with a newer provider.
//
// The programs reach the software TPM through tpm2-abrmd on a private D-Bus. The provider from
// Debian 12 needs a resource manager, and a killed program must not leave objects in the TPM. The
// tests never use the real machine's buses, devices or services.
//
// The tests need swtpm, tpm2-openssl, tpm2-abrmd and dbus-daemon. The s_server test runs with "make
// test". The Python tests run with "make test-openssl-provider PROVIDER=/path/tpm2.so". Start with
// newTestHost in host_test.go.
package openssl

// SPDX-License-Identifier: Apache-2.0

// Package spire tests that a SPIRE agent can attest to a SPIRE server with a certificate from Omen,
// using the x509pop node attestor. The test connects only to the SPIRE server that it starts
// itself.
//
// The test needs root and the SPIRE binaries. Run it with "make test-spire SPIRE=/path", where
// /path is a directory that contains spire-server and spire-agent. To build version 1.13.3 into
// bin/, run the following commands in an empty directory outside this repository. The server's
// SQLite driver needs a C compiler.
//
//	go mod init spire
//	go get -tool github.com/spiffe/spire/cmd/spire-{agent,server}@v1.13.3
//	go build -o bin/ tool
package spire

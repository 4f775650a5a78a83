// SPDX-License-Identifier: Apache-2.0

// Package authdocs runs every request in the documentation of the auth method, and compares the
// responses with the documented samples. The requests run in order, in a shell, against a real
// OpenBao that uses TLS and the plugin from this source tree. Hosts are simulated with software
// TPMs. Start reading at TestAuthMethodDocsMatchServer and docRunner.
//
// An sh block runs as one script. In a console block, only the lines that start with "$ " run. A
// json block is the expected response to the preceding request. Package plugin generates the API
// reference, so the test reads those examples from the plugin's testdata.
//
// The test needs curl and the bao binary from "make setup", and connects only to its own server.
// Run it with "go test ./test/authdocs". With -update, it rewrites the samples in the documents.
package authdocs

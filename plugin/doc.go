// SPDX-License-Identifier: Apache-2.0

// Package plugin implements the OpenBao auth method of type tpm, with which hosts log in using a
// TPM quote instead of a secret.
//
// Each endpoint has a path_*.go file. Start with path_login.go, and continue with backend.decide in
// admit.go. storage.go describes the storage layout, and cache.go describes how records are read
// and written.
//
// Package attest/verify verifies a host's proof. This package decides which hosts may log in, and
// with which roles. Challenges are sealed with a key that exists only in memory, so an
// unauthenticated client cannot cause a write before it has proven a TPM.
//
// The plugin never stores anything for a login before its proof is verified, never echoes a host's
// input in a refusal, never returns a token together with an error, and opens no connections of its
// own. The client side of the protocol is not linked into it.
package plugin

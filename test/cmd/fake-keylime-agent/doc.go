// SPDX-License-Identifier: Apache-2.0

// Command fake-keylime-agent imitates Keylime's Rust agent, which Debian 12 does not package. It
// handles files as the real agent does. It starts as root, reads /etc/keylime/agent.conf and
// agent.conf.d, and drops to the user and group in run_as. Only then does it read its key, its
// certificate and trusted_client_ca, and it never reloads them.
//
// The fake serves only its leaf certificate, requires a client certificate with clientAuth, and
// responds to /version and /v2.x/agent/info. With enable_agent_mtls = false it serves plain HTTP.
// The --supported-version flag sets the API versions that it claims.
//
// It does not open a TPM, register or produce quotes, and its log and responses identify it as a
// fake. Start reading at the function run in main.go.
package main

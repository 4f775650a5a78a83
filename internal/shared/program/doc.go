// SPDX-License-Identifier: Apache-2.0

// Package program maps a program name, such as "nginx" or "verifier", to the certificates that the
// program needs and to the names of their PKI roles. fleet.toml, the join command and agent.toml
// all use these names. Start reading at [Find]. The other arguments of the join command are parsed
// in extra.go.
//
// Any valid name can be a program. A profile defines where the program's files are and how to
// reload it. Built-in profiles are embedded from the data directory, and custom profiles are stored
// on the hosts that use them. A server can modify neither kind. The profiles of Keylime's
// components are in package internal/keylime.
package program

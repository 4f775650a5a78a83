// SPDX-License-Identifier: Apache-2.0

// Package program knows programs by a word, as "nginx" or "verifier": which certificates each
// needs, and the names of their PKI roles. The fleet file, the line by which a host joins, and
// agent.toml go by it.
//
// Any word can be a program. Where its files are and how it is told is in a data file: of some
// programs in data, built in, of all others on the hosts that run them. No server can change
// either. What Keylime's programs need is in package install/keylime.
package program

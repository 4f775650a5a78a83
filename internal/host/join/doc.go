// SPDX-License-Identifier: Apache-2.0

// Package join brings a host into a fleet by one line that a person, or a program of
// theirs, types: where the join document is, its SHA-256, and what runs on the host. Read
// Join.Run first.
//
// What a server can say in the document is where it is, who vouches for it and who signs.
// Which files are written, whom they belong to, what is started and what a word stands for
// are this program's own. Until an operator has approved the host nothing of it changes,
// and what ends in the middle is taken back. It never touches an agent.toml that people
// wrote for another server, and never believes one that no CA of the document vouches for.
package join

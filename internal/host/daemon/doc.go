// SPDX-License-Identifier: Apache-2.0

// Package daemon is the loop of a host: it looks, waits until a renewal is due, renews, and backs
// off after a failure. At boot it has systemd delay services until they have certificates.
//
// It never makes more than one attempt a minute, whatever the server answers and the
// clock shows. It decides nothing about trust, reads no answer of a server but by the
// kind of its error, and writes no file.
package daemon

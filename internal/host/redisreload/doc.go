// SPDX-License-Identifier: Apache-2.0

// Package redisreload makes a running Redis or Valkey server load a renewed certificate. It is the reload
// command of the built-in profile "redis".
//
// Redis has no signal for that: a client must log in and set tls-cert-file again. [ReloadUnit] finds
// the address and the password in the server's own configuration. It connects only to this host, and
// never prints a password or passes one to another program.
package redisreload

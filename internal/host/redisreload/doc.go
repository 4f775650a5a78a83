// SPDX-License-Identifier: Apache-2.0

// Package redisreload makes a running Redis or Valkey server load a renewed certificate. It
// implements the reload command of the built-in profile "redis". Start reading at [ReloadUnit].
//
// Redis cannot be reloaded by a signal, so a client must log in and set tls-cert-file again.
// ReloadUnit finds the address and the password in the server's own configuration. It connects only
// to the local host, and never prints a password or passes it to another program.
package redisreload

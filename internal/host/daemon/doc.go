// SPDX-License-Identifier: Apache-2.0

// Package daemon implements the main loop of "omen-agent run". The loop reconciles the installed
// certificates, waits until a renewal is due, renews, and backs off after a failure. At boot, it
// delays its readiness notification to systemd so that dependent services start with usable
// certificates.
//
// Start reading at [Daemon.Run]. [AlarmLoop], [CheckInLoop] and [SinkLoop] run concurrently with
// it.
//
// The daemon never starts more than one renewal attempt per minute, regardless of server responses
// and clock changes. The package makes no trust decisions and writes no files. It looks at a
// server's response only to classify an error.
package daemon

// SPDX-License-Identifier: Apache-2.0

// Package wallclock waits until a wall-clock time, even if the machine is suspended or the clock is
// changed in the meantime. Start with [WaitUntil]. [Uptime] measures durations across such changes.
//
// Each wait uses one kernel timer, which is released afterwards. The package never sets the clock
// or wakes a suspended machine.
package wallclock

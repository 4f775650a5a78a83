// SPDX-License-Identifier: Apache-2.0

package wallclock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Uptime returns CLOCK_BOOTTIME, which all processes share, and which includes time spent in suspend.
func Uptime() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // this clock is always available
	return time.Duration(now.Nano())
}

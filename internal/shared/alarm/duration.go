// SPDX-License-Identifier: Apache-2.0

package alarm

import (
	"fmt"
	"time"
)

// FormatDuration formats d in its two largest units, such as "1h05m". From three days on, it shows
// only whole days.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	d = d.Round(time.Second)
	switch {
	case d >= 3*day:
		return fmt.Sprintf("%dd", d/day)
	case d >= time.Hour:
		return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
	case d >= time.Minute:
		return fmt.Sprintf("%dm%02ds", d/time.Minute, d%time.Minute/time.Second)
	}
	return fmt.Sprintf("%ds", d/time.Second)
}

// SPDX-License-Identifier: Apache-2.0

package alarm

import (
	"testing"
	"time"
)

func TestFormatDuration(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 59400 * time.Millisecond: "59s", time.Minute: "1m00s", time.Hour - time.Millisecond: "1h00m",
		71*time.Hour + 59*time.Minute: "71h59m", 72 * time.Hour: "3d", 3650 * 24 * time.Hour: "3650d",
	} {
		if got := FormatDuration(d); got != want {
			t.Errorf("%s: %s, not %s", d, got, want)
		}
	}
}

// SPDX-License-Identifier: Apache-2.0

package duration

import (
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"90m": 90 * time.Minute, "1h 30min": 90 * time.Minute, "12 hours": 12 * time.Hour, "-1h": -time.Hour,
		"0d": 0, "30d": 30 * day, "30 days": 30 * day, "1 day": day, "65535d": 65535 * day,
		"2w": 14 * day, "1 week": 7 * day, "255 weeks": 1785 * day,
	} {
		if got, err := Parse(text); got != want || err != nil {
			t.Errorf("%q: got %s, %v, want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"", "7", "d", "-1d", "1.5d", "1d12h", "1y", "65536d", "256w"} {
		if got, err := Parse(text); got != 0 || err == nil {
			t.Errorf("%q: got %s, %v, want an error", text, got, err)
		}
	}
}

// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
)

// span is a duration on the command line, which also knows days: 12h, 7d.
type span time.Duration

const day = 24 * time.Hour

// UnmarshalText reads a duration.
func (s *span) UnmarshalText(text []byte) error {
	if *s = span(fleet.ParseDuration(string(text))); *s == 0 && string(text) != "0d" {
		return fmt.Errorf("%q is not a duration such as 12h or 7d", text)
	}
	return nil
}

// short is a duration in its largest unit, for a column of a table.
func short(d time.Duration) string {
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%dd", d/day)
	case d >= time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= time.Minute:
		return fmt.Sprintf("%dm", d/time.Minute)
	default:
		return fmt.Sprintf("%ds", max(0, d/time.Second))
	}
}

// ago says when something was.
func ago(at, now time.Time) string {
	if at.IsZero() {
		return "never"
	}
	return short(now.Sub(at)) + " ago"
}

// when formats a moment in the time zone of this machine.
func when(at time.Time) string { return at.Local().Format("2006-01-02 15:04") }

// SPDX-License-Identifier: Apache-2.0

// Package duration parses the durations in fleet.toml, in agent.toml and on omen's command line.
package duration

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

var (
	daysPattern  = regexp.MustCompile(`^([0-9]+) ?(?:d|days?)$`)
	weeksPattern = regexp.MustCompile(`^([0-9]+) ?(?:w|weeks?)$`)
)

// Parse parses a number of days or weeks, such as "30d", "30 days" or "2w", or a duration in Go's
// syntax. The latter may have spaces and systemd's longer unit names, as in "1h 30min". Parse
// accepts at most 65535 days or 255 weeks, so the result cannot overflow.
func Parse(text string) (time.Duration, error) {
	if match := daysPattern.FindStringSubmatch(text); match != nil {
		if days, err := strconv.ParseUint(match[1], 10, 16); err == nil {
			return time.Duration(days) * day, nil
		}
	}
	if match := weeksPattern.FindStringSubmatch(text); match != nil {
		if weeks, err := strconv.ParseUint(match[1], 10, 8); err == nil {
			return time.Duration(weeks) * 7 * day, nil
		}
	}
	d, err := time.ParseDuration(strings.NewReplacer("hours", "h", "hour", "h", "minutes", "m", "minute", "m", "min", "m", " ", "").Replace(text))
	if err != nil {
		return 0, fmt.Errorf("%q is not a duration such as \"90m\", \"24h\" or \"30d\"", text)
	}
	return d, nil
}

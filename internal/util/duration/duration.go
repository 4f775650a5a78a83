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

// The numbers are short enough that a duration cannot overflow.
var (
	daysPattern  = regexp.MustCompile(`^([0-9]{1,5}) ?(?:d|days?)$`)
	weeksPattern = regexp.MustCompile(`^([0-9]{1,4}) ?(?:w|weeks?)$`)
)

// Parse parses a number of days or weeks, such as "30d", "30 days" or "2w", or a duration in Go's
// syntax. The latter may have spaces and systemd's longer unit names, as in "1h 30min".
func Parse(text string) (time.Duration, error) {
	if match := daysPattern.FindStringSubmatch(text); match != nil {
		days, err := strconv.Atoi(match[1])
		return time.Duration(days) * day, err
	}
	if match := weeksPattern.FindStringSubmatch(text); match != nil {
		weeks, err := strconv.Atoi(match[1])
		return time.Duration(weeks) * 7 * day, err
	}
	d, err := time.ParseDuration(strings.NewReplacer("hours", "h", "hour", "h", "minutes", "m", "minute", "m", "min", "m", " ", "").Replace(text))
	if err != nil {
		return 0, fmt.Errorf("%q is not a duration such as \"90m\", \"24h\" or \"30d\"", text)
	}
	return d, nil
}

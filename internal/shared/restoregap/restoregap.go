// SPDX-License-Identifier: Apache-2.0

// Package restoregap describes the time that a restore has undone. The plugin tells each host at its login, so
// that the host can tell a secret that OpenBao has lost from one that an operator has withdrawn. Start with [Gap].
package restoregap

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// Metadata is the key in a token's metadata that holds the gaps, in the form of [Format].
	Metadata = "restored"
	// PendingFile holds the gap of an unfinished restore on OpenBao's machine. The plugin reads it, because hosts
	// can log in as soon as OpenBao is unsealed, and so before the restore can store the gap.
	PendingFile = "/var/lib/omen-restore/gap"
	// maxGaps keeps the metadata below the 300 bytes that omen-agent accepts.
	maxGaps = 12
)

// A Gap lasts from a backup to its restore. Both times are Unix seconds, and inside the gap.
type Gap struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// Contains reports whether the restore has undone what happened at t.
func (g Gap) Contains(t time.Time) bool { return g.From <= t.Unix() && t.Unix() <= g.To }

// Add returns the gaps with one more, and without the oldest if they are too many.
func Add(gaps []Gap, gap Gap) []Gap {
	if slices.Contains(gaps, gap) {
		return gaps
	}
	gaps = append(slices.Clone(gaps), gap)
	return gaps[max(0, len(gaps)-maxGaps):]
}

// Format returns the gaps as FROM-TO, separated by commas.
func Format(gaps ...Gap) string {
	texts := make([]string, len(gaps))
	for i, gap := range gaps {
		texts[i] = fmt.Sprintf("%d-%d", gap.From, gap.To)
	}
	return strings.Join(texts, ",")
}

// Parse reads the output of [Format], and skips anything else.
func Parse(text string) (gaps []Gap) {
	for part := range strings.SplitSeq(text, ",") {
		var gap Gap
		if _, err := fmt.Sscanf(part, "%d-%d", &gap.From, &gap.To); err == nil && Format(gap) == part {
			gaps = append(gaps, gap)
		}
	}
	return gaps
}

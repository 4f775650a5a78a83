// SPDX-License-Identifier: Apache-2.0

package restoregap

import (
	"slices"
	"strings"
	"testing"
)

func TestNewestGapsFitIntoMetadata(t *testing.T) {
	var gaps []Gap
	for i := range int64(20) {
		gaps = Add(Add(gaps, Gap{1800000000 + i, 1900000000}), Gap{1800000000 + i, 1900000000})
	}
	text := Format(gaps...)
	if len(gaps) != maxGaps || gaps[maxGaps-1].From != 1800000019 || len(text) > 300 || !slices.Equal(Parse(text), gaps) {
		t.Errorf("got %s", text)
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"", "1-2,3-4", "1-2x", "-1--2", "1-99999999999999999999"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, gap := range Parse(text) {
			if !strings.Contains(text, Format(gap)) {
				t.Errorf("%q has given %v", text, gap)
			}
		}
	})
}

// SPDX-License-Identifier: Apache-2.0

package keylimeapi

import (
	"strings"
	"testing"
)

func TestReadAgentsNamesTheLimitOnAnEntry(t *testing.T) {
	const start = `{"results": {"a": {"ip": "`
	for text, want := range map[string]string{
		start + strings.Repeat("1", 2*maxResponseSize) + `"}}}`: "an entry is longer than 1048576 bytes",
		start: "unexpected EOF",
	} {
		if _, err := readAgents(strings.NewReader(text)); err == nil || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

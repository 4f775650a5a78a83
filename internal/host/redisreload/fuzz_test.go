// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"bufio"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// FuzzSplitLine checks that splitLine never panics, and that any value survives a round trip
// through quoting.
func FuzzSplitLine(f *testing.F) {
	for _, seed := range []string{`requirepass "a\x4`, `user a >'b\'' c`, `"\`, "a\tb\r"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		splitLine(text)
		var quoted strings.Builder
		for _, char := range []byte(text) {
			fmt.Fprintf(&quoted, `\x%02x`, char)
		}
		got, ok := splitLine(`requirepass "` + quoted.String() + `"`)
		if !ok || !slices.Equal(got, []string{"requirepass", text}) {
			t.Errorf("got %q, want %q", got, text)
		}
	})
}

// FuzzReadResponse checks that readResponse never panics, and that any string survives a round trip
// through RESP.
func FuzzReadResponse(f *testing.F) {
	for _, seed := range []string{"+OK\r\n", "-NOAUTH\r\n", "*2\r\n$1\r\na\r\n$-1\r\n", "$99999999999\r\n", "*-1\r\n", "\n"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if values, err := readResponse(bufio.NewReader(strings.NewReader(text))); err != nil && values != nil {
			t.Errorf("got both %q and %v", values, err)
		}
		got, err := readResponse(bufio.NewReader(strings.NewReader(fmt.Sprintf("*1\r\n$%d\r\n%s\r\n", len(text), text))))
		if len(text) <= maxResponseBytes && (err != nil || !slices.Equal(got, []string{text})) {
			t.Errorf("got %q and %v, want %q", got, err, text)
		}
	})
}

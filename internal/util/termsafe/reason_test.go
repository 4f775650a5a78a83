// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"errors"
	"strings"
	"testing"
)

func TestWithBodyAddsPrintableReason(t *testing.T) {
	cause := errors.New("HTTP 503")
	for body, want := range map[string]string{
		"\n":                                 "HTTP 503",
		"no\nbackend\x1b[2J":                 "HTTP 503: no backend\uFFFD[2J",
		"<html><TITLE>Blocked</TITLE><body>": "HTTP 503: Blocked",
	} {
		if err := WithBody(cause, strings.NewReader(body)); err.Error() != want || !errors.Is(err, cause) {
			t.Errorf("%q: got %q, want %q", body, err, want)
		}
	}
}

// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"io"
	"regexp"
)

const (
	maxReasonBytes = 300
	maxBodyBytes   = 4 << 10
)

var titlePattern = regexp.MustCompile(`(?i)<title>([^<]+)`)

// WithBody adds the start of the body of an HTTP response to err, as one line. Of a web page, it adds only the title.
func WithBody(err error, body io.Reader) error {
	text, _ := io.ReadAll(io.LimitReader(body, maxBodyBytes)) // a part of the reason helps too
	if title := titlePattern.FindSubmatch(text); title != nil {
		text = title[1]
	}
	return WithOutput(err, ShortLine(string(text), maxReasonBytes))
}

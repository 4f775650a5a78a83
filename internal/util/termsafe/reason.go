// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"fmt"
	"io"
	"regexp"
)

const (
	maxReasonBytes = 300
	maxBodyBytes   = 4 << 10
)

// WithOutput adds the start of what a failed program has printed to err, as one printable line. It returns
// err itself if that is nil, or if the program has printed nothing.
func WithOutput(err error, output string) error {
	reason := ShortLine(output, maxReasonBytes)
	if err == nil || reason == "" {
		return err
	}
	return fmt.Errorf("%w: %s", err, reason)
}

var titlePattern = regexp.MustCompile(`(?i)<title>([^<]+)`)

// WithBody is like [WithOutput] for the body of an HTTP response. Of a web page, it adds only the title.
func WithBody(err error, body io.Reader) error {
	text, _ := io.ReadAll(io.LimitReader(body, maxBodyBytes)) // a part of the reason helps too
	if title := titlePattern.FindSubmatch(text); title != nil {
		text = title[1]
	}
	return WithOutput(err, string(text))
}

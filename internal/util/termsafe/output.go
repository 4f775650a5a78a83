// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"errors"
	"fmt"
	"strings"
)

// OutputPrefix begins each line of another program's output in [Error], after the indent.
const OutputPrefix = "| "

// An OutputError holds the output of a failed program. Its message is a single line, for logs and JSON.
type OutputError struct{ Lines []string }

func (e *OutputError) Error() string { return strings.Join(e.Lines, " ") }

// SplitLines returns the lines of text that are not empty, each passed through [ShortLine].
func SplitLines(text string, maxBytes int) (lines []string) {
	for line := range strings.Lines(text) {
		if line = ShortLine(line, maxBytes); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

// WithOutput adds the start of what a failed program has printed to err. It returns err itself if that is
// nil, or if the program has printed nothing.
func WithOutput(err error, output string) error {
	output = strings.TrimSpace(output)
	if len(output) > maxReasonBytes {
		output = strings.ToValidUTF8(output[:maxReasonBytes-len("…")], "") + "…"
	}
	return WithLines(err, SplitLines(output, maxReasonBytes))
}

// WithLines is like [WithOutput] for lines from [SplitLines].
func WithLines(err error, lines []string) error {
	if err == nil || len(lines) == 0 {
		return err
	}
	return fmt.Errorf("%w: %w", err, &OutputError{lines})
}

// Error formats err for a terminal. If err wraps several lines of another program's output, they follow the
// rest of the message, each with indent and [OutputPrefix].
func Error(err error, indent string) Text {
	message := Line(err.Error())
	output, ok := errors.AsType[*OutputError](err)
	if !ok || len(output.Lines) < 2 {
		return Text(message)
	}
	before, after, found := strings.Cut(message, ": "+output.Error())
	if !found {
		return Text(message)
	}
	return Lines(before+after+"\n"+strings.Join(output.Lines, "\n"), indent+OutputPrefix)
}

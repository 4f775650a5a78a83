// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// maxShownErrors is the maximum number of validation errors that [Error.Error] prints.
const maxShownErrors = 20

// ValidationError describes one problem in a fleet file.
type ValidationError struct {
	Line    int // line number, or 0 if the problem has no specific line
	Message string
	Hint    string
}

// Error holds the reasons why a fleet file is invalid or cannot be applied.
type Error struct {
	File   string
	Errors []ValidationError // sorted by line
}

// Error returns one line per validation error, with its position, message and hint.
func (e *Error) Error() string {
	shown := e.Errors[:min(len(e.Errors), maxShownErrors)]
	lines := make([]string, len(shown))
	for i, f := range shown {
		lines[i] = e.File + ": " + f.Message
		if f.Line > 0 {
			lines[i] = fmt.Sprintf("%s:%d: %s", e.File, f.Line, f.Message)
		}
		if f.Hint != "" {
			lines[i] += ": " + f.Hint
		}
		lines[i] = termsafe.Line(lines[i]) // the message may contain text from OpenBao
	}
	if omitted := len(e.Errors) - len(shown); omitted > 0 {
		lines = append(lines, fmt.Sprintf("%s: and %d more errors", e.File, omitted))
	}
	return strings.Join(lines, "\n")
}

// ErrorList collects validation errors, so that the operator can fix all of them in one edit.
type ErrorList []ValidationError

// Add records a problem at a line of the fleet file.
func (l *ErrorList) Add(line int, hint, format string, args ...any) {
	*l = append(*l, ValidationError{Line: line, Message: fmt.Sprintf(format, args...), Hint: hint})
}

// Err returns the collected errors as an *[Error], sorted by line, or nil if there are none.
func (l ErrorList) Err(file string) error {
	if len(l) == 0 {
		return nil
	}
	slices.SortStableFunc(l, func(a, b ValidationError) int { return cmp.Or(a.Line-b.Line, strings.Compare(a.Message, b.Message)) })
	return &Error{File: file, Errors: slices.Compact(l)} // drop the duplicates that hosts inherit from a group
}

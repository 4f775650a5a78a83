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
type Fault struct {
	Line   int // line number, or 0 if the problem has no specific line
	What   string
	Remedy string
}

// Error holds the reasons why a fleet file is invalid or cannot be applied.
type Error struct {
	File   string
	Faults []Fault // sorted by line
}

// Error returns one line per validation error, with its position, message and hint.
func (e *Error) Error() string {
	shown := e.Faults[:min(len(e.Faults), maxShownErrors)]
	lines := make([]string, len(shown))
	for i, f := range shown {
		lines[i] = e.File + ": " + f.What
		if f.Line > 0 {
			lines[i] = fmt.Sprintf("%s:%d: %s", e.File, f.Line, f.What)
		}
		if f.Remedy != "" {
			lines[i] += ": " + f.Remedy
		}
		lines[i] = termsafe.Line(lines[i]) // the message may contain text from OpenBao
	}
	if omitted := len(e.Faults) - len(shown); omitted > 0 {
		lines = append(lines, fmt.Sprintf("%s: and %d more errors", e.File, omitted))
	}
	return strings.Join(lines, "\n")
}

// errorList collects validation errors, so that the operator can fix all of them in one edit.
type errorList []Fault

func (f *errorList) add(line int, hint, format string, args ...any) {
	*f = append(*f, Fault{Line: line, What: fmt.Sprintf(format, args...), Remedy: hint})
}

// err returns the collected errors as an *[Error], sorted by line, or nil if there are none.
func (f errorList) err(file string) error {
	if len(f) == 0 {
		return nil
	}
	slices.SortStableFunc(f, func(a, b Fault) int { return cmp.Or(a.Line-b.Line, strings.Compare(a.What, b.What)) })
	return &Error{File: file, Faults: slices.Compact(f)} // an error in a group is recorded once per host
}

// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// maxShownErrors is how many faults are told at once.
const maxShownErrors = 20

// Fault is one thing that is wrong in a fleet file.
type Fault struct {
	Line   int // 0 where none is to blame
	What   string
	Remedy string
}

// Error is a fleet file that means nothing, or nothing that can be.
type Error struct {
	File   string
	Faults []Fault // by line
}

// Error has a line for each fault: place, fault and remedy.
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
		lines[i] = termsafe.Line(lines[i]) // some of it is OpenBao's
	}
	if omitted := len(e.Faults) - len(shown); omitted > 0 {
		lines = append(lines, fmt.Sprintf("%s: and %d more errors", e.File, omitted))
	}
	return strings.Join(lines, "\n")
}

// errorList are collected, so that a long file is mended at once.
type errorList []Fault

func (f *errorList) add(line int, hint, format string, args ...any) {
	*f = append(*f, Fault{Line: line, What: fmt.Sprintf(format, args...), Remedy: hint})
}

// err is nil where nothing is wrong.
func (f errorList) err(file string) error {
	if len(f) == 0 {
		return nil
	}
	slices.SortStableFunc(f, func(a, b Fault) int { return cmp.Or(a.Line-b.Line, strings.Compare(a.What, b.What)) })
	return &Error{File: file, Faults: slices.Compact(f)} // what groups say is read once for each host
}

// SPDX-License-Identifier: Apache-2.0

// Package termsafe keeps text of servers, hosts and files text: it never moves a terminal's
// cursor, never begins a line of its own, and is never more than a word of a command.
//
// It knows no value of this module, so that every package may use it.
package termsafe

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Line returns text as one printable line.
func Line(text string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return ' '
		case unicode.IsPrint(r):
			return r
		default:
			return unicode.ReplacementChar
		}
	}, text)
}

// Short returns the beginning of a text as one line of at most so many bytes.
func Short(text string, maxBytes int) string {
	text = strings.Join(strings.Fields(Line(text[:min(len(text), 4*maxBytes)])), " ")
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes-len("…")], "") + "…"
}

// Text is printable, and has lines of its own.
type Text string

// Lines returns a text of several lines. All but the first begin with indent, so that none
// looks like one of the program's.
func Lines(text, indent string) Text {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = Line(line)
	}
	return Text(strings.Join(lines, "\n"+indent))
}

// IsText reports whether a text has nothing but printable characters and line feeds.
func IsText(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) })
}

// JSON returns a value as indented JSON. Characters that are not printable are escaped.
func JSON(value any) (string, error) {
	encoded, err := json.MarshalIndent(value, "", "  ")
	var out strings.Builder
	for _, r := range string(encoded) {
		if r == '\n' || unicode.IsPrint(r) {
			out.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
	}
	return out.String(), err
}

// Show prints a value as JSON, or in the columns that text parts by tabs.
func Show[T any](w io.Writer, asJSON bool, value T, writeTable func(io.Writer, T)) error {
	if asJSON {
		encoded, err := JSON(value)
		if err == nil {
			_, err = io.WriteString(w, encoded+"\n")
		}
		return err
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	writeTable(table, value)
	return table.Flush()
}

// Fprintf is fmt.Fprintf for a format of ours and values that may be somebody else's: each
// but a [Text] becomes one printable line.
func Fprintf(w io.Writer, format string, args ...any) {
	for i, arg := range args {
		if _, ok := arg.(int); !ok { // a width is none
			args[i] = sanitizedArg{arg}
		}
	}
	fmt.Fprintf(w, format, args...)
}

type sanitizedArg struct{ any }

// Format is of fmt.Formatter.
func (a sanitizedArg) Format(state fmt.State, verb rune) {
	text, ok := a.any.(Text)
	if !ok {
		text = Text(Line(fmt.Sprintf(fmt.FormatString(state, verb), a.any)))
	}
	_, _ = io.WriteString(state, string(text)) // fmt keeps the error
}

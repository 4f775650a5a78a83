// SPDX-License-Identifier: Apache-2.0

// Package termsafe sanitizes untrusted text from servers, hosts and files before it is printed.
// Sanitized text cannot send control sequences to the terminal, forge a line of output, or add
// words to a suggested shell command. Start reading at [Fprintf] and [Command].
//
// It imports no other package of this module, so that every package can use it.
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

// Line converts text to a single printable line. It replaces each white space character with a
// space, and other unprintable characters with U+FFFD.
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

// ShortLine is like [Line], but also collapses white space and truncates the result to at most
// maxBytes bytes.
func ShortLine(text string, maxBytes int) string {
	text = strings.Join(strings.Fields(Line(text[:min(len(text), 4*maxBytes)])), " ")
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes-len("…")], "") + "…"
}

// Text is a sanitized string that may contain newlines. [Fprintf] prints it unchanged.
type Text string

// Lines sanitizes multi-line text. It prefixes every line except the first with indent, so that the
// lines cannot be mistaken for the program's own output.
func Lines(text, indent string) Text {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = Line(line)
	}
	return Text(strings.Join(lines, "\n"+indent))
}

// IsPrintable reports whether text is valid UTF-8 that contains only printable characters and
// newlines.
func IsPrintable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) })
}

// JSON encodes value as indented JSON, with all unprintable characters escaped.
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

// PrintJSONOrTable writes value to w as JSON if asJSON is set. Otherwise it calls writeTable, and
// aligns the tab-separated columns that writeTable produces.
func PrintJSONOrTable[T any](w io.Writer, asJSON bool, value T, writeTable func(io.Writer, T)) error {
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

// Fprintf is like fmt.Fprintf for a trusted format and untrusted arguments. It passes each
// formatted argument through [Line], unless the argument is a [Text].
func Fprintf(w io.Writer, format string, args ...any) {
	for i, arg := range args {
		if _, ok := arg.(int); !ok { // leave ints unwrapped, because %*d needs an int width
			args[i] = sanitizedArg{arg}
		}
	}
	fmt.Fprintf(w, format, args...)
}

type sanitizedArg struct{ any }

// Format implements fmt.Formatter.
func (a sanitizedArg) Format(state fmt.State, verb rune) {
	text, ok := a.any.(Text)
	if !ok {
		text = Text(Line(fmt.Sprintf(fmt.FormatString(state, verb), a.any)))
	}
	_, _ = io.WriteString(state, string(text)) // cannot fail: state is an in-memory buffer
}

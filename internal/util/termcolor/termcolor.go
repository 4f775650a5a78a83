// SPDX-License-Identifier: Apache-2.0

// Package termcolor colors the results that a program prints to a terminal. Colored text is
// sanitized like any other, and keeps its column alignment. Start reading at [Paint].
package termcolor

import (
	"bytes"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/termwrap"
)

// Color is a text color, given as the parameters of an ECMA-48 SGR sequence. The zero value leaves
// text unchanged.
type Color string

// The colors of results: good, informational, needs attention, and failed.
const (
	Green  Color = "32"
	Cyan   Color = "36"
	Yellow Color = "33"
	Red    Color = "1;31"
)

// sgrPrefix starts an SGR sequence, which ends at the next "m".
const sgrPrefix = "\x1b["

// IsTerminal reports whether w is a terminal, or a table that [PrintJSONOrTable] prints to a terminal.
func IsTerminal(w io.Writer) bool {
	_, isTable := w.(*terminalTable)
	return isTable || termwrap.Width(w) > 0
}

// supportsColor reports whether w writes to a terminal, and the environment allows color. See
// https://no-color.org.
func supportsColor(w io.Writer) bool {
	term := os.Getenv("TERM")
	return os.Getenv("NO_COLOR") == "" && term != "" && term != "dumb" && IsTerminal(w)
}

// Paint sanitizes text with [termsafe.Line], for printing to w. It adds the color only if w is a
// terminal, or a table that [PrintJSONOrTable] prints to one. NO_COLOR turns color off, and so does
// a TERM that is unset or "dumb".
func Paint(w io.Writer, color Color, text string) termsafe.Text {
	if color == "" || !supportsColor(w) {
		return termsafe.Text(termsafe.Line(text))
	}
	return termsafe.Text(sgrPrefix + string(color) + "m" + termsafe.Line(text) + sgrPrefix + "0m")
}

// PrintJSONOrTable is like [termsafe.PrintJSONOrTable], but the table may contain text from [Paint].
// On a terminal, it also wraps long lines.
func PrintJSONOrTable[T any](w io.Writer, asJSON bool, value T, writeTable func(io.Writer, T)) error {
	if asJSON || !IsTerminal(w) {
		return termsafe.PrintJSONOrTable(w, asJSON, value, writeTable)
	}
	var table terminalTable
	writeTable(&table, value)
	text, err := table.aligned()
	if err != nil {
		return err
	}
	_, err = io.WriteString(w, termwrap.Text(text, termwrap.Width(w)))
	return err
}

// A terminalTable collects tab-separated columns that may contain color.
type terminalTable struct{ bytes.Buffer }

// aligned returns the table with its columns aligned.
//
// tabwriter would count the bytes of an SGR sequence as visible. So aligned formats the text without
// the sequences, and then puts them back. Formatting changes only white space, so each sequence
// belongs after the same number of other bytes as before.
func (t *terminalTable) aligned() (string, error) {
	texts := strings.Split(t.String(), sgrPrefix)
	sequences := make([]string, len(texts)) // the sequence before each text
	for i := 1; i < len(texts); i++ {
		end := strings.IndexByte(texts[i], 'm') + 1
		sequences[i] = sgrPrefix + texts[i][:end]
		texts[i] = texts[i][end:]
	}
	var plain strings.Builder
	table := tabwriter.NewWriter(&plain, 0, 0, 2, ' ', 0)
	if _, err := io.WriteString(table, strings.Join(texts, "")); err != nil {
		return "", err
	}
	if err := table.Flush(); err != nil {
		return "", err
	}
	var out strings.Builder
	rest := plain.String()
	for i, text := range texts {
		end := alignedLength(rest, text)
		out.WriteString(sequences[i] + rest[:end])
		rest = rest[end:]
	}
	return out.String(), nil
}

// alignedLength returns how many bytes at the start of aligned correspond to text. That includes
// the padding after text only if text itself ends in white space.
func alignedLength(aligned, text string) (end int) {
	const space = " \t\n"
	skipSpace := func() { end = len(aligned) - len(strings.TrimLeft(aligned[end:], space)) }
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(space, r) }) {
		skipSpace()
		end = min(end+len(word), len(aligned))
	}
	if strings.TrimRight(text, space) != text {
		skipSpace()
	}
	return end
}

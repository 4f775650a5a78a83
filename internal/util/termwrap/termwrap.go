// SPDX-License-Identifier: Apache-2.0

// Package termwrap fits text to the width of a terminal. It breaks lines between words, but never
// inside a command, so that an operator can copy every command and ID. Start reading at [Text].
package termwrap

import (
	"io"
	"os"
	"regexp"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"
)

const (
	// defaultWidth applies to a terminal that does not know its size, such as a serial console.
	defaultWidth = 80
	// smallIndent is for continuation lines that are not in a column, or that do not fit there.
	smallIndent = 2
)

// Width returns the number of columns of the terminal that w writes to, or 0 if w is not a terminal.
func Width(w io.Writer) int {
	if wrapping, ok := w.(writer); ok {
		return wrapping.width
	}
	if wrapper, ok := w.(interface{ Unwrap() io.Writer }); ok {
		return Width(wrapper.Unwrap())
	}
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	columns, _, err := term.GetSize(int(f.Fd()))
	switch {
	case err != nil:
		return 0
	case columns == 0:
		return defaultWidth
	}
	return columns
}

// NewWriter returns a writer that passes each write through [Text], or w itself if width is 0. Each
// write must start at the beginning of a line.
func NewWriter(w io.Writer, width int) io.Writer {
	if width == 0 {
		return w
	}
	return writer{w, width}
}

type writer struct {
	out   io.Writer
	width int
}

// Write implements io.Writer.
func (w writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.out, Text(string(p), w.width)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Text wraps each line that is wider than width. If the line has columns, which two or more spaces
// separate, it continues in its column. A command or an ID that is too long gets a line of its own,
// which the terminal folds without adding a line break to the copied text.
func Text(text string, width int) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if visibleWidth(strings.TrimRight(line, " ")) > width {
			lines[i] = wrapLine(line, width)
		}
	}
	return strings.Join(lines, "\n")
}

func wrapLine(line string, width int) string {
	current, rest := cutColumns(line, width/2)
	indent := max(visibleWidth(current), smallIndent)
	if current == strings.Repeat(" ", smallIndent) { // a list item, whose continuation must not look like the next item
		indent += smallIndent
	}
	var out strings.Builder
	phrases := splitPhrases(rest)
	for i, p := range phrases {
		if visibleWidth(current)+widthNeeded(phrases[i:]) <= width {
			current += p.gap + p.text
			continue
		}
		if strings.TrimSpace(current) != "" {
			out.WriteString(strings.TrimRight(current, " ") + "\n")
		} else if visibleWidth(current) <= smallIndent {
			current += p.text
			continue
		}
		current = strings.Repeat(" ", indentFor(p.text, indent, width)) + p.text
	}
	return out.String() + current
}

// widthNeeded returns the room that the first phrase needs to stay on the current line. The first phrase
// of a column needs room for the whole column, whose remainder would otherwise land below another column.
func widthNeeded(phrases []phrase) (width int) {
	for i, p := range phrases {
		if i > 0 && (p.startsColumn() || !phrases[0].startsColumn()) {
			break
		}
		width += visibleWidth(p.gap + p.text)
	}
	return width
}

// indentFor returns the preferred indent for a phrase, or less if it does not fit there. Only a fingerprint
// may lose all of its indent, because other text from a host could then pose as a line of our own.
func indentFor(text string, preferred, width int) int {
	room := width - visibleWidth(text)
	isFingerprint := strings.Trim(text, "0123456789abcdef ") == ""
	switch {
	case room >= preferred:
		return preferred
	case isFingerprint && room >= 0 && room < smallIndent:
		return 0
	}
	return smallIndent
}

// Fill collapses the white space in text, and returns it as lines of at most width characters.
func Fill(text string, width int) (lines []string) {
	line := ""
	for _, p := range splitPhrases(strings.Join(strings.Fields(text), " ")) {
		if line != "" && visibleWidth(line+p.gap+p.text) > width {
			lines = append(lines, line)
			line = p.text
		} else {
			line += p.gap + p.text
		}
	}
	return append(lines, line)
}

var (
	columnGapPattern = regexp.MustCompile(`^ +|  +`)
	colorPattern     = regexp.MustCompile("\x1b\\[[0-9;]*m")
)

// cutColumns splits line at the start of its last column that starts within limit.
func cutColumns(line string, limit int) (columns, rest string) {
	end := 0
	for _, gap := range columnGapPattern.FindAllStringIndex(line, -1) {
		if gap[0] == 0 || visibleWidth(line[:gap[1]]) <= limit {
			end = gap[1]
		}
	}
	return line[:end], line[end:]
}

func visibleWidth(text string) int {
	return utf8.RuneCountInString(colorPattern.ReplaceAllString(text, ""))
}

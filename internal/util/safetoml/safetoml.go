// SPDX-License-Identifier: Apache-2.0

// Package safetoml refuses TOML whose structure would exhaust the machine's memory. The TOML library stores
// each key together with all of its parent keys, so a few hundred kilobytes of deeply nested or very long keys
// take gigabytes. Callers limit the size of the text themselves. Start reading at [Decode].
package safetoml

import (
	"fmt"
	"strings"

	"github.com/BurntSushi/toml"
)

// A valid file needs only a few levels of tables, and names of up to 253 bytes.
const (
	maxDepth       = 8
	maxTokenLength = 512
	maxLineLength  = 64 << 10 // fits 100 maximum-length names more than twice
)

// These limits bound the library's memory and time. They leave 30 entries for each of 10,000 hosts, with
// paths of 100 bytes.
const (
	maxEntries   = 300_000
	maxPathBytes = 32 << 20
)

// Error describes the first line of the input that exceeds a limit, or that has a string without an end.
type Error struct {
	Line    int
	Message string
	Hint    string
}

// Error returns the message with its line.
func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Message) }

// Decode is like [toml.Decode], but first checks the text's nesting, the length of its lines, and the number
// and length of its keys. If that check fails, the error is an *[Error].
func Decode(text string, v any) (toml.MetaData, error) { return new(checker).decode(text, v) }

// DecodeShortValues is like [Decode], but applies the limit on keys to values too.
func DecodeShortValues(text string, v any) (toml.MetaData, error) {
	return (&checker{limitsValues: true}).decode(text, v)
}

// A checker follows the nesting of the input. It runs before the TOML library, so it splits the input
// into tokens itself. It needs only to tell punctuation from the text in strings and comments.
type checker struct {
	limitsValues bool

	line      int
	lineStart int    // offset of the line, or of the end of a multi-line string in it
	previous  string // the previous token in the line, or ""

	isHeader bool      // whether the line is a table's header
	table    keyPath   // path of the last header
	brackets []keyPath // for each open bracket, the path before it
	path     keyPath   // path of the current key

	entries   int // keys and brackets so far
	pathBytes int // sum of the lengths of their paths
}

// A keyPath measures a key together with its parent keys.
type keyPath struct {
	dots   int // each dot opens a table
	length int
}

func (c *checker) decode(text string, v any) (toml.MetaData, error) {
	if err := c.check(text); err != nil {
		return toml.MetaData{}, err
	}
	return toml.Decode(text, v)
}

func (c *checker) check(text string) error {
	// The library skips a byte order mark, so a header may follow it.
	for _, mark := range []string{"\xef\xbb\xbf", "\xff\xfe", "\xfe\xff"} {
		text = strings.TrimPrefix(text, mark)
	}
	c.line = 1
	for offset, token := range Tokens(text) {
		end := offset + len(token)
		if isMultilineString(token) {
			c.lineStart = end
		}
		if end-c.lineStart > maxLineLength {
			return c.errorf("split the line", "line is longer than %d bytes", maxLineLength)
		}
		if token == "\n" {
			c.startLine(end)
			continue
		}
		if token[0] == '#' {
			continue
		}
		if err := c.checkToken(token); err != nil {
			return err
		}
		c.line += strings.Count(token, "\n")
		c.previous = token
	}
	return nil
}

func (c *checker) checkToken(token string) error {
	if token == "[" && c.previous == "" && len(c.brackets) == 0 {
		c.isHeader = true
		c.path = keyPath{}
	}
	mayEndKey := c.isHeader || token == "." || token == "="
	followsKey := mayEndKey && c.previous != "" && !isPunctuation(c.previous)
	if followsKey {
		c.path.length += len(c.previous) + 1
		c.countEntry()
	}
	c.followNesting(token)
	switch {
	case isUnclosedString(token):
		return c.errorf("close the string. A string with several lines needs triple quotes", "missing closing quote")
	case c.limitsValues && len(token) > maxTokenLength && !isMultilineString(token):
		return c.errorf("", "key or value is longer than %d bytes", maxTokenLength)
	case followsKey && len(c.previous) > maxTokenLength:
		return c.errorf("", "key is longer than %d bytes", maxTokenLength)
	case len(c.brackets) > maxDepth || c.path.dots > maxDepth:
		return c.errorf("no setting needs that many levels", "more than %d nested tables or lists", maxDepth)
	case c.entries > maxEntries:
		return c.errorf("", "more than %d keys, tables and lists", maxEntries)
	case c.pathBytes > maxPathBytes:
		return c.errorf("shorten the names of the tables", "the keys are longer than %d MiB in all, each counted with its tables", maxPathBytes>>20)
	}
	return nil
}

func (c *checker) followNesting(token string) {
	switch token {
	case "[", "{":
		c.brackets = append(c.brackets, c.path)
		if !c.isHeader {
			c.countEntry()
		}
	case "]", "}":
		c.brackets = c.brackets[:max(0, len(c.brackets)-1)]
	case ",":
		c.startKey()
	case ".":
		c.path.dots++
	}
}

func (c *checker) countEntry() {
	c.entries++
	c.pathBytes += c.path.length
}

func (c *checker) startLine(offset int) {
	if c.isHeader {
		c.table = c.path
	}
	c.line++
	c.lineStart = offset
	c.previous = ""
	c.isHeader = false
	c.startKey()
}

// startKey forgets the previous key or list item inside the same table or bracket.
func (c *checker) startKey() {
	c.path = c.table
	if len(c.brackets) > 0 {
		c.path = c.brackets[len(c.brackets)-1]
	}
}

func (c *checker) errorf(hint, format string, args ...any) error {
	return &Error{Line: c.line, Message: fmt.Sprintf(format, args...), Hint: hint}
}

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

// Error describes the first line of the input that exceeds a limit, or that has a string without an end.
type Error struct {
	Line    int
	Message string
	Hint    string
}

// Error returns the message with its line.
func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Message) }

// Decode is like [toml.Decode], but first checks the text's nesting, and the length of its lines and keys. If
// that check fails, the error is an *[Error].
func Decode(text string, v any) (toml.MetaData, error) { return new(checker).decode(text, v) }

// DecodeShortValues is like [Decode], but applies the limit on keys to values too.
func DecodeShortValues(text string, v any) (toml.MetaData, error) {
	return (&checker{limitsValues: true}).decode(text, v)
}

// A checker follows the nesting of the input. It runs before the TOML library, so it splits the input
// into tokens itself. It needs only to tell punctuation from the text in strings and comments.
type checker struct {
	limitsValues bool

	line     int
	isHeader bool  // whether the line is a table's header
	dots     int   // dots in the current key and in the keys of the open brackets; each dot opens a table
	brackets []int // for each open bracket, the value of dots before it
}

func (c *checker) decode(text string, v any) (toml.MetaData, error) {
	for line := range strings.SplitSeq(blankMultilineStrings(text), "\n") {
		c.line++
		if err := c.checkLine(line); err != nil {
			return toml.MetaData{}, err
		}
	}
	return toml.Decode(text, v)
}

func (c *checker) checkLine(line string) error {
	if len(line) >= maxLineLength {
		return c.errorf("split the line", "line is longer than %d bytes", maxLineLength)
	}
	c.isHeader = len(c.brackets) == 0 && strings.HasPrefix(strings.TrimSpace(line), "[")
	c.startKey()
	previous := ""
	for token := range tokens(line) {
		if token[0] == '#' {
			break
		}
		if err := c.checkToken(previous, token); err != nil {
			return err
		}
		previous = token
	}
	return nil
}

func (c *checker) checkToken(previous, token string) error {
	switch token {
	case "[", "{":
		c.brackets = append(c.brackets, c.dots)
	case "]", "}":
		c.brackets = c.brackets[:max(0, len(c.brackets)-1)]
	case ",":
		c.startKey()
	case ".":
		c.dots++
	case `"`, `'`, `"""`, `'''`:
		return c.errorf("close the string. A string with several lines needs triple quotes", "missing closing quote")
	}
	followsKey := c.isHeader || token == "." || token == "="
	switch {
	case c.limitsValues && len(token) > maxTokenLength:
		return c.errorf("", "key or value is longer than %d bytes", maxTokenLength)
	case followsKey && len(previous) > maxTokenLength:
		return c.errorf("", "key is longer than %d bytes", maxTokenLength)
	case len(c.brackets) > maxDepth || c.dots > maxDepth:
		return c.errorf("no setting needs that many levels", "more than %d nested tables or lists", maxDepth)
	}
	return nil
}

// startKey forgets the dots of the previous key or list item inside the same bracket.
func (c *checker) startKey() {
	c.dots = 0
	if len(c.brackets) > 0 {
		c.dots = c.brackets[len(c.brackets)-1]
	}
}

func (c *checker) errorf(hint, format string, args ...any) error {
	return &Error{Line: c.line, Message: fmt.Sprintf(format, args...), Hint: hint}
}

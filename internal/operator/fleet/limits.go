// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"iter"
	"regexp"
	"strings"
)

// Limits on the structure of a fleet file. A valid file needs only a few levels of tables,
// and names of up to 253 bytes. The TOML library stores each key together with all of its
// parent keys, so one megabyte of deeply nested or very long keys could exhaust the machine's
// memory.
const (
	maxDepth       = 8
	maxTokenLength = 512
	maxLineLength  = 64 << 10 // fits 100 maximum-length names more than twice
)

// checkLimits rejects a file that is nested too deeply or has overlong lines or tokens. It must run
// before the TOML library sees the file, so it splits the text into tokens itself. It needs only to tell
// brackets and dots from the text in strings and comments, and it stops at the first error.
func (p *parser) checkLimits(text string) {
	depth := 0
	for i, line := range strings.Split(blankMultilineStrings(text), "\n") {
		if len(p.ErrorList) > 0 {
			return
		}
		depth = p.checkLine(i+1, line, depth)
	}
}

// checkLine checks one line. A list may span lines, so checkLine takes the number of open brackets before
// the line, and returns the number after the line.
func (p *parser) checkLine(number int, line string, depth int) int {
	if len(line) >= maxLineLength {
		p.Add(number, "split the line", "line is longer than %d bytes", maxLineLength)
		return depth
	}
	dots := 0 // each dot in a key opens a table, as in a.b.c = 1
	for token := range tokens(line) {
		switch token {
		case "[", "{":
			depth++
		case "]", "}":
			depth--
		case ".":
			dots++
		case `"`, `'`, `"""`, `'''`:
			p.Add(number, "close the string. A string with several lines needs triple quotes", "missing closing quote")
			return depth
		}
		isComment := token[0] == '#'
		if len(token) > maxTokenLength && !isComment {
			p.Add(number, "", "key or value is longer than %d bytes", maxTokenLength)
			return depth
		}
		if depth > maxDepth || dots > maxDepth {
			p.Add(number, "write [host.NAME], with the host's profiles below it", "more than %d nested tables or lists", maxDepth)
			return depth
		}
	}
	return depth
}

// tokens yields the tokens of a line one at a time, so that the rest of a refused line is never searched.
func tokens(line string) iter.Seq[string] {
	return func(yield func(string) bool) {
		rest := line
		for {
			match := tokenPattern.FindStringIndex(rest)
			if match == nil {
				return
			}
			start, end := match[0], match[1]
			if !yield(rest[start:end]) {
				return
			}
			rest = rest[end:]
		}
	}
}

// The elements of TOML's syntax, as regular expressions. A basic string has double quotes and backslash
// escapes. A literal string has single quotes and no escapes.
const (
	tomlComment       = `#.*`
	tomlBasicString   = `"(?:[^"\\\n]|\\.)*"`
	tomlLiteralString = `'[^'\n]*'`
	tomlBareWord      = `[^"'#\[\]{}., \t=\r\n]+`
	tomlBracketOrDot  = `[\[\]{}.]`

	// A multi-line string may end with up to two quotes of its own, directly before the closing three.
	tomlMultilineBasicString   = `"""(?s:[^\\]|\\.)*?"{3,5}`
	tomlMultilineLiteralString = `'''(?s:.)*?'{3,5}`

	tomlTripleQuote = `"""|'''`
	tomlQuote       = `["']`
)

// tokenPattern matches the next token of a line whose complete multi-line strings have been removed. A
// quote that matches on its own therefore starts a string that is never closed.
var tokenPattern = firstMatchOf(tomlComment, tomlTripleQuote, tomlBasicString, tomlLiteralString, tomlBareWord, tomlBracketOrDot, tomlQuote)

// stringPattern matches a string of any kind. It also matches a comment, so that a quote in a comment starts
// no string.
var stringPattern = firstMatchOf(tomlComment, tomlMultilineBasicString, tomlMultilineLiteralString, tomlBasicString, tomlLiteralString)

// firstMatchOf returns an expression that tries the alternatives in the given order.
func firstMatchOf(alternatives ...string) *regexp.Regexp {
	return regexp.MustCompile(strings.Join(alternatives, "|"))
}

// blankMultilineStrings replaces each multi-line string with its line breaks. Such a string is never a key.
func blankMultilineStrings(text string) string {
	if !strings.Contains(text, `"""`) && !strings.Contains(text, "'''") {
		return text
	}
	return stringPattern.ReplaceAllStringFunc(text, func(match string) string {
		if !strings.HasPrefix(match, `"""`) && !strings.HasPrefix(match, "'''") {
			return match
		}
		return " " + strings.Repeat("\n", strings.Count(match, "\n"))
	})
}

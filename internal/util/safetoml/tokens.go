// SPDX-License-Identifier: Apache-2.0

package safetoml

import (
	"iter"
	"regexp"
	"strings"
)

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
	tomlPunctuation   = `[\[\]{}.,=]`

	// A multi-line string may end with up to two quotes of its own, directly before the closing three.
	tomlMultilineBasicString   = `"""(?s:[^\\]|\\.)*?"{3,5}`
	tomlMultilineLiteralString = `'''(?s:.)*?'{3,5}`

	tomlTripleQuote = `"""|'''`
	tomlQuote       = `["']`
)

// tokenPattern matches the next token of a line whose complete multi-line strings have been removed. A
// quote that matches on its own therefore starts a string that is never closed.
var tokenPattern = firstMatchOf(tomlComment, tomlTripleQuote, tomlBasicString, tomlLiteralString, tomlBareWord, tomlPunctuation, tomlQuote)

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

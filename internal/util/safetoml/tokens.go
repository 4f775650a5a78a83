// SPDX-License-Identifier: Apache-2.0

package safetoml

import (
	"iter"
	"strings"
)

const (
	blanks      = " \t\r"
	punctuation = "[]{}.,=\n"
)

// Tokens yields the tokens of TOML text with their offsets, in linear time. A token is a punctuation mark, a
// line feed, a comment, a string with its quotes, or a bare word. If a string is never closed, its opening
// quotes are the last token.
func Tokens(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for rest := strings.TrimLeft(text, blanks); rest != ""; {
			token := rest[:tokenLength(rest)]
			if !yield(len(text)-len(rest), token) || isUnclosedString(token) {
				return
			}
			rest = strings.TrimLeft(rest[len(token):], blanks)
		}
	}
}

func isUnclosedString(token string) bool {
	return token == `"` || token == `'` || token == `"""` || token == `'''`
}

func isMultilineString(token string) bool {
	return strings.HasPrefix(token, `"""`) || strings.HasPrefix(token, `'''`)
}

func isPunctuation(token string) bool { return strings.IndexByte(punctuation, token[0]) >= 0 }

// tokenLength returns the length of the token with which text starts.
func tokenLength(text string) int {
	switch {
	case isPunctuation(text):
		return 1
	case isMultilineString(text):
		return stringLength(text, text[:3])
	case text[0] == '"' || text[0] == '\'':
		return stringLength(text, text[:1])
	case text[0] == '#':
		return lengthBefore(text, "\r\n")
	}
	return lengthBefore(text, blanks+punctuation+`"'#`)
}

func lengthBefore(text, terminators string) int {
	if i := strings.IndexAny(text, terminators); i >= 0 {
		return i
	}
	return len(text)
}

// stringLength returns the length of the string with which text starts, or that of its opening quotes if it is
// never closed.
func stringLength(text, quotes string) int {
	isMultiline := len(quotes) > 1
	isEscaped := false
	for i := len(quotes); i < len(text); i++ {
		switch {
		case text[i] == '\n' && !isMultiline:
			return len(quotes)
		case isEscaped:
			isEscaped = false
		case text[i] == '\\':
			isEscaped = quotes[0] == '"' // single quotes have no escapes
		case !strings.HasPrefix(text[i:], quotes):
		case isMultiline: // such a string may end with quotes of its own
			return len(text) - len(strings.TrimLeft(text[i:], quotes[:1]))
		default:
			return i + 1
		}
	}
	return len(quotes)
}

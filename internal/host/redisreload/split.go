// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"strconv"
	"strings"
)

const whitespace = " \t\r\n"

// splitLine splits a line of redis.conf into its arguments. Double-quoted strings may contain
// backslash escapes. In single-quoted strings, the only escape is \'. It returns false if a quote
// is not closed.
func splitLine(line string) (arguments []string, ok bool) {
	for {
		line = strings.TrimLeft(line, whitespace)
		if line == "" {
			return arguments, true
		}
		end := strings.IndexAny(line, whitespace+`"'`)
		if end < 0 {
			return append(arguments, line), true
		}
		argument := line[:end]
		line = line[end:]
		if line[0] == '"' || line[0] == '\'' { // a quote may begin inside an argument, as in >"password"
			quoted, rest, closed := unquote(line)
			if !closed {
				return nil, false
			}
			argument += quoted
			line = rest
		}
		arguments = append(arguments, argument)
	}
}

// unquote decodes the quoted string at the start of text, and also returns the remaining text.
func unquote(text string) (value, rest string, closed bool) {
	quote := text[0]
	var decoded []byte
	for rest = text[1:]; rest != ""; {
		char, length := rest[0], 1
		switch {
		case char == quote:
			return string(decoded), rest[1:], true
		case quote == '"' && char == '\\' && len(rest) > 1:
			char, length = unescape(rest)
		case strings.HasPrefix(rest, `\'`):
			char, length = '\'', 2
		}
		decoded = append(decoded, char)
		rest = rest[length:]
	}
	return "", "", false
}

// unescape decodes the backslash escape at the start of text, which has at least two bytes.
func unescape(text string) (char byte, length int) {
	if text[1] == 'x' && len(text) >= 4 {
		if value, err := strconv.ParseUint(text[2:4], 16, 8); err == nil {
			return byte(value), 4
		}
	}
	if i := strings.IndexByte("nrtba", text[1]); i >= 0 {
		return "\n\r\t\b\a"[i], 2
	}
	return text[1], 2
}

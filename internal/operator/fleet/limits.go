// SPDX-License-Identifier: Apache-2.0

package fleet

import (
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
// before the TOML library sees the file.
func (p *parser) checkLimits(text string) {
	depth := 0
	for i, line := range strings.Split(blankMultilineStrings(text), "\n") {
		if len(line) >= maxLineLength && len(p.ErrorList) == 0 {
			p.Add(i+1, "split the line", "line is longer than %d bytes", maxLineLength)
		}
		for dots := 0; len(p.ErrorList) == 0; {
			match := tokenPattern.FindStringIndex(line)
			if match == nil {
				break
			}
			switch token := line[match[0]:match[1]]; token {
			case "[", "{":
				depth++
			case "]", "}":
				depth--
			case ".":
				dots++
			case `"`, `'`, `"""`, `'''`:
				p.Add(i+1, "close the string. A string with several lines needs triple quotes", "missing closing quote")
			default:
				if len(token) > maxTokenLength && token[0] != '#' {
					p.Add(i+1, "", "key or value is longer than %d bytes", maxTokenLength)
				}
			}
			line = line[match[1]:]
			if depth > maxDepth || dots > maxDepth {
				p.Add(i+1, "write [host.NAME], with the host's profiles below it", "more than %d nested tables or lists", maxDepth)
			}
		}
	}
}

// tokenPattern matches a comment, a single-line quoted string, a bare word, a bracket or a dot.
// Triple quotes and unterminated quotes match as separate tokens.
var tokenPattern = regexp.MustCompile(`#.*|"""|'''|"(?:[^"\\]|\\.)*"|'[^']*'|[^"'#\[\]{}., \t=\r\n]+|["'\[\]{}.]`)

// stringPattern matches a comment or a string of any kind.
var stringPattern = regexp.MustCompile(`#.*|"""(?s:[^\\]|\\.)*?"{3,5}|'''(?s:.)*?'{3,5}|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'`)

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

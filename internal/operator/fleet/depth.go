// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"regexp"
	"strings"
)

// What a fleet file needs is [host.web3] with a list below it, and names of 253 bytes. The
// library of TOML keeps each key with all those above it: a megabyte of deeper or longer
// ones takes more memory than machines have.
const (
	maxDepth       = 8
	maxTokenLength = 512
	maxLineLength  = 64 << 10 // a hundred of the longest names are less than half
)

// checkLimits refuses a file that is nested deeper, or has longer words, before it is parsed.
func (p *parser) checkLimits(text string) {
	depth := 0
	for i, line := range strings.Split(text, "\n") {
		if len(line) >= maxLineLength && len(p.errorList) == 0 {
			p.add(i+1, "split the line", "line is longer than %d bytes", maxLineLength)
		}
		for dots := 0; len(p.errorList) == 0; {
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
				p.add(i+1, "put each text into one pair of quotes, on one line", "missing closing quote")
			default:
				if len(token) > maxTokenLength && token[0] != '#' {
					p.add(i+1, "", "word is longer than %d bytes", maxTokenLength)
				}
			}
			if line = line[match[1]:]; depth > maxDepth || dots > maxDepth {
				p.add(i+1, "write [host.NAME], with its programs below", "more than %d nested tables or lists", maxDepth)
			}
		}
	}
}

// tokenPattern is a comment, a text in quotes on one line, a bare word, or a mark. Triple quotes and a
// quote without its end are tokens by themselves.
var tokenPattern = regexp.MustCompile(`#.*|"""|'''|"(?:[^"\\]|\\.)*"|'[^']*'|[^"'#\[\]{}., \t=\r\n]+|["'\[\]{}.]`)

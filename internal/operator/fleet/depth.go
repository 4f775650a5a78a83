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
	maxDepth = 8
	maxWord  = 512
	maxLine  = 64 << 10 // a hundred of the longest names are less than half
)

// depth refuses a file that is nested deeper, or has longer words, before it is parsed.
func (r *reader) depth(text string) {
	open := 0
	for i, line := range strings.Split(text, "\n") {
		if len(line) >= maxLine && len(r.faults) == 0 {
			r.add(i+1, "split the line", "line is longer than %d bytes", maxLine)
		}
		for dots := 0; len(r.faults) == 0; {
			at := token.FindStringIndex(line)
			if at == nil {
				break
			}
			switch word := line[at[0]:at[1]]; word {
			case "[", "{":
				open++
			case "]", "}":
				open--
			case ".":
				dots++
			case `"`, `'`, `"""`, `'''`:
				r.add(i+1, "put each text into one pair of quotes, on one line", "missing closing quote")
			default:
				if len(word) > maxWord && word[0] != '#' {
					r.add(i+1, "", "word is longer than %d bytes", maxWord)
				}
			}
			if line = line[at[1]:]; open > maxDepth || dots > maxDepth {
				r.add(i+1, "write [host.NAME], with its programs below", "more than %d nested tables or lists", maxDepth)
			}
		}
	}
}

// token is a comment, a text in quotes on one line, a bare word, or a mark. Triple quotes and a
// quote without its end are tokens by themselves.
var token = regexp.MustCompile(`#.*|"""|'''|"(?:[^"\\]|\\.)*"|'[^']*'|[^"'#\[\]{}., \t=\r\n]+|["'\[\]{}.]`)

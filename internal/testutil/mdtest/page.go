// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"unicode"
)

var headingPattern = regexp.MustCompile(`^(#+) (.*)$`)

// ReadPage reads a Markdown file. If link ends in an anchor, as in "docs/cas.md#rotate-the-ca",
// ReadPage returns only that section and its subsections. Blank lines replace the text before the
// section, which preserves line numbers.
func ReadPage(link string) ([]byte, error) {
	path, anchor, hasAnchor := strings.Cut(link, "#")
	text, err := os.ReadFile(path)
	if err != nil || !hasAnchor {
		return text, err
	}
	lines := strings.Split(string(text), "\n")
	level := 0 // of the section's heading, once it is found
	inBlock := false
	for i, line := range lines {
		if fencePattern.MatchString(line) {
			inBlock = !inBlock
		}
		if heading := headingPattern.FindStringSubmatch(line); heading != nil && !inBlock {
			if len(heading[1]) <= level {
				lines = lines[:i]
				break
			}
			if level == 0 && Anchor(heading[2]) == anchor {
				level = len(heading[1])
			}
		}
		if level == 0 {
			lines[i] = ""
		}
	}
	if level == 0 {
		return nil, fmt.Errorf("%s: no such heading", link)
	}
	return []byte(strings.Join(lines, "\n")), nil
}

// Anchor returns the anchor that links to a heading.
func Anchor(title string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
			return unicode.ToLower(r)
		}
		return -1
	}, title)
}

// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"regexp"
	"slices"
	"strings"
)

// A Block is a fenced block of a page.
type Block struct {
	Section    string // heading of level 2 or below that is not one of the parts
	Part       string // one of the parts, or ""
	Lang, Text string
	Line       int // of the fence, from 1
	From, To   int // of Text in the page, in bytes
}

var fencePattern = regexp.MustCompile("^( *)```([a-z]*)$")

// Blocks takes a page apart. Parts are headings that do not begin a section but
// say what a block in it is.
func Blocks(page string, partTitles ...string) []Block {
	var blocks []Block
	var block Block
	inBlock, offset, lineNumber := false, 0, 0
	for line := range strings.Lines(page) {
		lineNumber++
		text := strings.TrimRight(line, "\n")
		if m := fencePattern.FindStringSubmatch(text); m != nil {
			if inBlock = !inBlock; inBlock {
				block.Lang, block.Line, block.From = m[2], lineNumber, offset+len(line)
			} else {
				block.To = offset
				block.Text = page[block.From:block.To]
				blocks = append(blocks, block)
			}
		} else if !inBlock {
			block.applyHeading(text, partTitles)
		}
		offset += len(line)
	}
	return blocks
}

func (b *Block) applyHeading(line string, partTitles []string) {
	marks, title, ok := strings.Cut(line, " ")
	if !ok || strings.Trim(marks, "#") != "" || len(marks) < 2 {
		return
	}
	if slices.Contains(partTitles, title) {
		b.Part = title
		return
	}
	b.Section, b.Part = title, ""
}

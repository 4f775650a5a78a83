// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"regexp"
	"slices"
	"strings"
)

// A Block is a fenced code block in a Markdown document.
type Block struct {
	Section    string // nearest heading of level 2 or deeper that is not a part title
	Part       string // part title that the block is under, or ""
	Lang, Text string
	Line       int // line number of the opening fence, starting at 1
	Start, End int // byte offsets of Text in the document
}

var fencePattern = regexp.MustCompile("^( *)```([a-z]*)$")

// ParseBlocks returns the fenced code blocks of a Markdown document. A heading that is listed in
// partTitles, such as "Sample payload", sets [Block.Part] and does not start a new section.
func ParseBlocks(page string, partTitles ...string) []Block {
	var blocks []Block
	var block Block
	inBlock, offset, lineNumber := false, 0, 0
	for line := range strings.Lines(page) {
		lineNumber++
		text := strings.TrimRight(line, "\n")
		if m := fencePattern.FindStringSubmatch(text); m != nil {
			inBlock = !inBlock
			if inBlock {
				block.Lang = m[2]
				block.Line = lineNumber
				block.Start = offset + len(line)
			} else {
				block.End = offset
				block.Text = page[block.Start:block.End]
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
	b.Section = title
	b.Part = ""
}

// SPDX-License-Identifier: Apache-2.0

// Package tomledit changes single values in a TOML file, and keeps its comments and layout. Start with
// [Parse] and [Table].
//
// It splits the text into statements, and lets the TOML library decode each of them. Keys match in any case,
// as they do when that library fills a struct. An inline table becomes dotted keys when one of its values is
// edited.
package tomledit

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/util/safetoml"
)

// A Document is a TOML file, split so that an edit keeps all other text as it is.
type Document struct {
	original string
	newline  string
	blocks   []*block
	isEdited bool
}

// A block is a table header, and the statements up to the next header. The first block has no header.
type block struct {
	header     string
	path       []string
	element    *block // the element of an array of tables that the block is, or belongs to
	statements []*statement
}

// Parse splits a TOML file, which must be valid.
func Parse(text string) (*Document, error) {
	if _, err := toml.Decode(text, new(map[string]any)); err != nil {
		return nil, err
	}
	d := &Document{original: text, newline: "\n", blocks: []*block{{}}}
	if first, _, _ := strings.Cut(text, "\n"); strings.HasSuffix(first, "\r") {
		d.newline = "\r\n"
	}
	elements := map[string]*block{}
	for part := range splitStatements(text) {
		if !strings.HasSuffix(part, "\n") {
			part += d.newline
		}
		var values map[string]any
		meta, err := toml.Decode(part, &values)
		if err != nil {
			return nil, fmt.Errorf("cannot split the file into statements: %w", err)
		}
		if trimmed := strings.TrimSpace(part); strings.HasPrefix(trimmed, "[") {
			b := &block{header: part, path: meta.Keys()[0]}
			if strings.HasPrefix(trimmed, "[[") && len(b.path) == 1 {
				elements[b.path[0]] = b
			}
			b.element = elements[b.path[0]]
			d.blocks = append(d.blocks, b)
		} else {
			last := d.blocks[len(d.blocks)-1]
			last.statements = append(last.statements, parseStatement(part, values))
		}
	}
	d.expandInlineArrays()
	return d, nil
}

// splitStatements splits text after each line break that is outside of all strings and brackets.
func splitStatements(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		start, depth := 0, 0
		for offset, token := range safetoml.Tokens(text) {
			switch {
			case token == "[" || token == "{":
				depth++
			case token == "]" || token == "}":
				depth--
			case token == "\n" && depth == 0:
				if !yield(text[start : offset+1]) {
					return
				}
				start = offset + 1
			}
		}
		if start < len(text) {
			yield(text[start:])
		}
	}
}

// expandInlineArrays gives each element of a top-level array of inline tables its own header.
func (d *Document) expandInlineArrays() {
	for _, s := range slices.Clone(d.blocks[0].statements) {
		tables, isArray := s.inlineArray()
		if !isArray {
			continue
		}
		for _, table := range tables {
			d.Append(s.key[0]).element.statements = d.assignments(nil, table)
		}
		d.blocks[0].replace(s, d.commentLines(commentsOf(s.text))...)
	}
	d.isEdited = false
}

// String returns the file. Without an edit, it is the text that was parsed.
func (d *Document) String() string {
	if !d.isEdited {
		return d.original
	}
	var text strings.Builder
	for _, b := range d.blocks {
		text.WriteString(b.header)
		for _, s := range b.statements {
			text.WriteString(s.text)
		}
	}
	return text.String()
}

// Root returns the table that holds everything except the arrays of tables.
func (d *Document) Root() Table { return Table{doc: d} }

// Elements returns the elements of a top-level array of tables.
func (d *Document) Elements(name string) (tables []Table) {
	for _, b := range d.blocks {
		if b.element == b && strings.EqualFold(b.path[0], name) {
			tables = append(tables, Table{d, b})
		}
	}
	return tables
}

// Append adds an element to a top-level array of tables.
func (d *Document) Append(name string) Table {
	if elements := d.Elements(name); len(elements) > 0 {
		name = elements[0].element.path[0]
	}
	b := &block{header: "[[" + toml.Key{name}.String() + "]]" + d.newline, path: []string{name}}
	b.element = b
	d.insertBlock(len(d.blocks), b)
	return Table{d, b}
}

// insertBlock adds a block after a blank line.
func (d *Document) insertBlock(index int, b *block) {
	previous := d.blocks[index-1]
	isFirstLine := previous.header == "" && len(previous.statements) == 0
	if !isFirstLine && !previous.endsWithBlankLine() {
		previous.statements = append(previous.statements, &statement{text: d.newline})
	}
	d.blocks = slices.Insert(d.blocks, index, b)
	d.isEdited = true
}

// removeHeader deletes a header and the blank line before it. The block's comments remain.
func (d *Document) removeHeader(b *block) {
	i := slices.Index(d.blocks, b)
	previous := d.blocks[i-1]
	if previous.endsWithBlankLine() {
		previous.statements = previous.statements[:len(previous.statements)-1]
	}
	previous.statements = slices.Concat(previous.statements, d.commentLines(commentsOf(b.header)), b.statements)
	d.blocks = slices.Delete(d.blocks, i, i+1)
	d.isEdited = true
}

func (b *block) endsWithBlankLine() bool {
	return len(b.statements) > 0 && strings.TrimSpace(b.statements[len(b.statements)-1].text) == ""
}

// end returns the index after the last assignment. Later comments describe the next table.
func (b *block) end() int {
	for i, s := range slices.Backward(b.statements) {
		if s.key != nil {
			return i + 1
		}
	}
	return 0
}

func (b *block) replace(old *statement, replacements ...*statement) {
	i := slices.Index(b.statements, old)
	b.statements = slices.Replace(b.statements, i, i+1, replacements...)
}

// pathInTable returns the block's path below the [Table] that it belongs to.
func (b *block) pathInTable() []string {
	if b.element != nil {
		return b.path[1:]
	}
	return b.path
}

// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// A document is agent.toml, split so that an edit keeps all other text as it is.
type document []*block

// A block is a table header, and the statements up to the next header. The first block has no header.
type block struct {
	header     string
	path       []string
	element    *block // the [[certificate]] or [[secret]] that the block is, or belongs to
	statements []*statement
}

// A statement is an assignment, a comment or a blank line.
type statement struct {
	text   string
	leaves []leaf
}

func parseDocument(text string) (document, error) {
	if _, err := toml.Decode(text, new(map[string]any)); err != nil {
		return nil, err
	}
	d := document{new(block)}
	elements := map[string]*block{}
	pending := ""
	for line := range strings.Lines(text) {
		pending += strings.TrimSuffix(line, "\n") + "\n"
		var values map[string]any
		meta, err := toml.Decode(pending, &values)
		if err != nil {
			continue // the value goes on in the next line
		}
		if trimmed := strings.TrimSpace(pending); strings.HasPrefix(trimmed, "[") {
			b := &block{header: pending, path: meta.Keys()[0]}
			if strings.HasPrefix(trimmed, "[[") {
				elements[b.path[0]] = b
			}
			b.element = elements[b.path[0]]
			d = append(d, b)
		} else {
			last := d[len(d)-1]
			last.statements = append(last.statements, &statement{pending, leavesOf(nil, values)})
		}
		pending = ""
	}
	if pending != "" {
		return nil, errors.New("cannot split the file into statements")
	}
	return d, nil
}

func (d document) String() string {
	var text strings.Builder
	for _, b := range d {
		text.WriteString(b.header)
		for _, s := range b.statements {
			text.WriteString(s.text)
		}
	}
	return text.String()
}

// value returns the value of a key directly below the block's header, or nil.
func (b *block) value(field string) any {
	for _, s := range b.statements {
		if len(s.leaves) == 1 && slices.Equal(s.leaves[0].path, []string{field}) {
			return s.leaves[0].value
		}
	}
	return nil
}

// fullPath returns the block's path with the name of its element, as in a [Key]. A certificate with
// its own names or role is the operator's, so it gets no name.
func (b *block) fullPath() []string {
	if b.element == nil {
		return b.path
	}
	name, _ := b.element.value("name").(string)
	if b.path[0] == Certificate {
		name, _ = b.element.value("profile").(string)
	}
	if b.element.value("common_name") != nil || b.element.value("role") != nil {
		name = ""
	}
	return slices.Insert(slices.Clone(b.path), 1, name)
}

// end returns the index after the last assignment. Later comments describe the next table.
func (b *block) end() int {
	for i, s := range slices.Backward(b.statements) {
		if len(s.leaves) > 0 {
			return i + 1
		}
	}
	return 0
}

// An entry is the place where a document sets a key.
type entry struct {
	*statement
	block *block
	path  []string // relative to the block
	value string
}

func (d document) entries() map[Key]entry {
	entries := map[Key]entry{}
	for _, b := range slices.Backward(d) { // the first certificate with a profile counts
		for _, s := range b.statements {
			for _, l := range s.leaves {
				if k, err := NewKey(slices.Concat(b.fullPath(), l.path)...); err == nil {
					entries[k] = entry{s, b, l.path, EncodeValue(l.value)}
				}
			}
		}
	}
	return entries
}

func (d document) index(path ...string) int {
	path = slices.DeleteFunc(path, func(part string) bool { return part == "" })
	return slices.IndexFunc(d, func(b *block) bool { return slices.Equal(b.fullPath(), path) })
}

// insert adds an empty statement for a key that the document lacks.
func (d *document) insert(k Key) (entry, error) {
	b, path, err := d.blockFor(k)
	if err != nil {
		return entry{}, err
	}
	s := &statement{leaves: []leaf{{path, ""}}}
	b.statements = slices.Insert(b.statements, b.end(), s)
	return entry{statement: s, block: b, path: path}, nil
}

// blockFor finds or adds the block for a new key, and returns the key's path in that block.
func (d *document) blockFor(k Key) (*block, []string, error) {
	if i := d.index(k.Table, k.Name, k.Sub); i >= 0 {
		return (*d)[i], []string{k.Field}, nil
	}
	for other, e := range d.entries() {
		if other.Table == k.Table && other.Name == k.Name && other.Sub == k.Sub { // the table uses dotted keys
			return e.block, append(slices.Clone(e.path[:len(e.path)-1]), k.Field), nil
		}
	}
	b := &block{path: slices.DeleteFunc([]string{k.Table, k.Name, k.Sub}, func(part string) bool { return part == "" })}
	after := len(*d) - 1
	if k.Table == Certificate || k.Table == Secret {
		if after = d.index(k.Table, k.Name); after < 0 {
			return nil, nil, fmt.Errorf("cannot set %s: the host has no such %s from a join command", k, k.Table)
		}
		b = &block{path: []string{k.Table, k.Sub}, element: (*d)[after]}
	}
	b.header = "[" + toml.Key(b.path).String() + "]\n"
	previous := (*d)[after]
	b.statements = slices.Clone(previous.statements[previous.end():])
	previous.statements = append(previous.statements[:previous.end()], &statement{text: "\n"})
	*d = slices.Insert(*d, after+1, b)
	return b, []string{k.Field}, nil
}

// remove deletes an assignment, and its table if that leaves the table empty.
func (d *document) remove(e entry) {
	b := e.block
	b.statements = slices.DeleteFunc(b.statements, func(s *statement) bool { return s == e.statement })
	if b.end() == 0 && b.header != "" {
		d.removeHeader(b)
	}
}

// removeHeader deletes a header and the blank line before it. The block's comments remain.
func (d *document) removeHeader(b *block) {
	i := slices.Index(*d, b)
	previous := (*d)[i-1]
	if n := len(previous.statements); n > 0 && previous.statements[n-1].text == "\n" {
		previous.statements = previous.statements[:n-1]
	}
	previous.statements = append(previous.statements, b.statements...)
	*d = slices.Delete(*d, i, i+1)
}

// KeyAt returns the key that a line of agent.toml sets. Lines are counted from 1.
func KeyAt(text string, line int) (Key, bool) {
	lines := slices.Collect(strings.Lines(text))
	d, err := parseDocument(strings.Join(lines[:min(line, len(lines))], ""))
	if err != nil {
		return Key{}, false
	}
	last := d[len(d)-1].statements
	for k, e := range d.entries() {
		if len(last) > 0 && e.statement == last[len(last)-1] {
			return k, true
		}
	}
	return Key{}, false
}

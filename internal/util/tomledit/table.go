// SPDX-License-Identifier: Apache-2.0

package tomledit

import (
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// A Table is the root of a document or an element of an array of tables, with all its subtables.
type Table struct {
	doc     *Document
	element *block
}

// An assignment is a statement that sets a key, with the key's path below its Table.
type assignment struct {
	*statement
	block *block
	path  []string
}

func (t Table) blocks() []*block {
	return slices.DeleteFunc(slices.Clone(t.doc.blocks), func(b *block) bool { return b.element != t.element })
}

func (t Table) assignments() (found []assignment) {
	for _, b := range t.blocks() {
		for _, s := range b.statements {
			if s.key != nil {
				found = append(found, assignment{s, b, slices.Concat(b.pathInTable(), s.key)})
			}
		}
	}
	return found
}

func hasPrefix(path, prefix []string) bool {
	return len(path) >= len(prefix) && samePath(path[:len(prefix)], prefix)
}

func samePath(a, b []string) bool { return slices.EqualFunc(a, b, strings.EqualFold) }

// Leaves returns the table's values in the order of the file. Their paths are in lower case.
func (t Table) Leaves() (leaves []Leaf) {
	for _, a := range t.assignments() {
		leaves = append(leaves, Leaves(a.path, a.value)...)
	}
	for _, leaf := range leaves {
		for i, name := range leaf.Path {
			leaf.Path[i] = strings.ToLower(name)
		}
	}
	return leaves
}

// Get returns the value at path, or nil.
func (t Table) Get(path ...string) any {
	for _, leaf := range t.Leaves() {
		if samePath(leaf.Path, path) {
			return leaf.Value
		}
	}
	return nil
}

// Set changes or adds the value at path. It leaves an equal value as it was written.
func (t Table) Set(path []string, value any) {
	if Encode(t.Get(path...)) == Encode(value) {
		return
	}
	t.expandInlineTables(path)
	if a, exists := t.find(path); exists {
		a.value = value
		t.doc.rewrite(a.block, a.statement, commentsOf(a.text))
		return
	}
	b, key := t.blockFor(t.spell(path))
	b.statements = slices.Insert(b.statements, b.end(), t.doc.assignments(key, value)...)
	t.doc.isEdited = true
}

// Delete removes the value at path, and its header if that has no other value. Comments stay, and
// notes are added to them.
func (t Table) Delete(path []string, notes ...string) {
	if t.Get(path...) == nil {
		return
	}
	t.expandInlineTables(path)
	a, _ := t.find(path)
	a.block.replace(a.statement, t.doc.commentLines(slices.Concat(notes, commentsOf(a.text)))...)
	t.doc.isEdited = true
	if b := a.block; b.end() == 0 && b.header != "" && b != t.element {
		t.doc.removeHeader(b)
	}
}

// Remove deletes an element of an array of tables. Comments stay.
func (t Table) Remove() {
	for _, a := range t.assignments() {
		a.block.replace(a.statement, t.doc.commentLines(commentsOf(a.text))...)
	}
	for _, b := range slices.Backward(t.blocks()) {
		t.doc.removeHeader(b)
	}
}

// Comments returns the comments on the lines of the value at path, each with its number sign.
func (t Table) Comments(path []string) []string {
	if a, exists := t.find(path); exists {
		return commentsOf(a.text)
	}
	return nil
}

// SetComments replaces the comments that [Table.Comments] returns.
func (t Table) SetComments(path, comments []string) {
	if a, exists := t.find(path); exists {
		t.doc.rewrite(a.block, a.statement, comments)
	}
}

func (t Table) find(path []string) (assignment, bool) {
	for _, a := range t.assignments() {
		if samePath(a.path, path) {
			return a, true
		}
	}
	return assignment{}, false
}

// expandInlineTables turns the inline tables that contain path into dotted keys, because TOML allows no
// additions to an inline table.
func (t Table) expandInlineTables(path []string) {
	for _, a := range t.assignments() {
		if _, isInline := a.value.(map[string]any); isInline && hasPrefix(path, a.path) {
			a.block.replace(a.statement, slices.Concat(t.doc.commentLines(commentsOf(a.text)), t.doc.assignments(a.key, a.value))...)
		}
	}
}

// spell returns path with the file's spelling of each table that exists.
func (t Table) spell(path []string) []string {
	var existing [][]string
	for _, b := range t.blocks() {
		existing = append(existing, b.pathInTable())
	}
	for _, a := range t.assignments() {
		existing = append(existing, a.path)
	}
	spelled := slices.Clone(path)
	for _, other := range existing {
		for i := 0; i < min(len(other), len(path)) && strings.EqualFold(other[i], path[i]); i++ {
			spelled[i] = other[i]
		}
	}
	return spelled
}

// blockFor finds or adds the block for a new value, and returns the value's key in that block.
func (t Table) blockFor(path []string) (_ *block, key []string) {
	parent, field := path[:len(path)-1], path[len(path)-1:]
	for _, b := range t.blocks() {
		if samePath(b.pathInTable(), parent) {
			return b, field
		}
	}
	for _, a := range t.assignments() {
		if depth := len(a.block.pathInTable()); depth < len(parent) && hasPrefix(a.path, parent) { // the table uses dotted keys
			return a.block, path[depth:]
		}
	}
	b := &block{path: parent, element: t.element}
	index := len(t.doc.blocks)
	if e := t.element; e != nil {
		b.path = slices.Concat(e.path, parent)
		b.statements = slices.Clone(e.statements[e.end():])
		e.statements = e.statements[:e.end()]
		index = slices.Index(t.doc.blocks, e) + 1
	}
	b.header = "[" + toml.Key(b.path).String() + "]" + t.doc.newline
	t.doc.insertBlock(index, b)
	return b, field
}

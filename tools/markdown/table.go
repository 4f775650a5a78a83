// SPDX-License-Identifier: Apache-2.0

package markdown

import (
	"strings"

	"github.com/yuin/goldmark/ast"
	table "github.com/yuin/goldmark/extension/ast"
)

// table writes each row as a tagged paragraph. The first column is the tag and the last column is
// the description. Other columns are appended as "Heading: value."
func (w *writer) table(n *table.Table) {
	var header []string
	for row := n.FirstChild(); row != nil; row = row.NextSibling() {
		cells := w.cells(row)
		if header == nil {
			header = cells
			continue
		}
		w.line(".TP\n\\fB%s\\fR", strings.ReplaceAll(strings.ReplaceAll(cells[0], `\fB`, ""), `\fR`, ""))
		sentences := []string{cells[len(cells)-1]}
		for i := 1; i < len(cells)-1; i++ {
			switch cells[i] {
			case "":
			case "required":
				sentences = append(sentences, "Required.")
			default:
				sentences = append(sentences, header[i]+": "+cells[i]+".")
			}
		}
		w.wrap(strings.Join(sentences, " "))
	}
}

func (w *writer) cells(row ast.Node) []string {
	var cells []string
	for cell := row.FirstChild(); cell != nil; cell = cell.NextSibling() {
		cells = append(cells, w.inline(cell))
	}
	return cells
}

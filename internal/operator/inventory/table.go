// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"bytes"
	"encoding/csv"
	"errors"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
)

// sheet is a list of machines, whatever its form was.
type sheet struct {
	titles []string
	rows   []row
	gaps   []fleet.Fault // what it lacks, without a row being wrong
}

// dropTemplates empties the cells in use that only Ansible can evaluate.
func (s *sheet) dropTemplates(columns []column) {
	for _, w := range s.rows {
		for i, cell := range w.cells[:min(len(w.cells), len(columns))] {
			if columns[i] != noColumn && strings.Contains(first(cell), "{{") {
				w.cells[i] = nil
				s.gaps = fleet.Union(s.gaps, fleet.Fault{What: s.titles[i] + " is a template, " + quoted(cell[0]), Remedy: "write its value into the fleet file"})
			}
		}
	}
}

// row is what a list says of one machine: a cell for each title.
type row struct {
	line   int // 0 in JSON
	place  string
	cells  [][]string
	broken bool // its cells cannot be told apart
}

// maxTitle is how many lines may stand above the titles of the columns.
const maxTitle = 20

// readTable reads what a spreadsheet saves as CSV. The separator is the one that makes the most
// titles known.
func readTable(text string) (best *sheet, wrong *fleet.Fault) {
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	most := 0
	for _, separator := range ",;\t|" {
		if s := readParted([]byte(text), separator); s != nil && knownIn(s.titles) > most {
			best, most = s, knownIn(s.titles)
		}
	}
	if best == nil {
		return nil, &fleet.Fault{Line: 1, What: "the column names are missing", Remedy: "name the column with the machines' " +
			"names host, and save the list as CSV or JSON; " + fromAnsible}
	}
	return best, nil
}

// readParted reads a table with this separator. It returns nil if it finds no titles.
func readParted(text []byte, separator rune) (s *sheet) {
	for line := 1; len(text) > 0 && (s != nil || line <= maxTitle); {
		cells, length := readRecord(text, separator)
		switch {
		case s != nil && !slices.Equal(cells, s.titles): // they stand above each printed page
			s.rows = append(s.rows, newRow(line, cells))
		case s == nil && knownIn(cells) > 0:
			s = &sheet{titles: cells}
		}
		line, text = line+bytes.Count(text[:length], []byte("\n")), text[length:]
	}
	return s
}

// maxStray bounds the stray quotes of a record, each of which has it read again.
const maxStray = 20

// readRecord reads the first record of a text, and returns its length. A stray quote, as in
// 19" rack, becomes an apostrophe. A record that cannot be read has no cells, and ends with its
// first line. LazyQuotes would read all lines after an open quote as one cell.
func readRecord(text []byte, separator rune) (cells []string, length int) {
	if text[0] == '\n' {
		return []string{}, 1
	}
	for range maxStray {
		r := csv.NewReader(bytes.NewReader(text))
		r.Comma, r.TrimLeadingSpace = separator, separator != '\t'
		cells, err := r.Read()
		if err == nil {
			return cells, int(r.InputOffset())
		}
		at, is := errors.AsType[*csv.ParseError](err)
		if !is || !errors.Is(err, csv.ErrBareQuote) {
			break
		}
		bytes.SplitN(text, []byte("\n"), at.Line+1)[at.Line-1][at.Column-1] = '\''
	}
	first, _, _ := bytes.Cut(text, []byte("\n"))
	return nil, min(len(first)+1, len(text))
}

// knownIn counts the titles that are known; without one for the machines' names there is
// none.
func knownIn(cells []string) int {
	columns, _ := columnsOf(cells)
	if !slices.Contains(columns, hostColumn) {
		return 0
	}
	return len(slices.DeleteFunc(columns, func(c column) bool { return c == noColumn }))
}

func newRow(line int, cells []string) row {
	w := row{line: line, broken: cells == nil, cells: make([][]string, len(cells))}
	for i, cell := range cells {
		if cell = strings.TrimSpace(cell); !isNothing(cell) {
			w.cells[i] = []string{cell}
		}
	}
	return w
}

// isNothing reports whether a cell is there to say that there is nothing to say.
func isNothing(cell string) bool {
	return slices.Contains([]string{"", "-", "–", "—", "n/a", "none", "null", "nil"}, strings.ToLower(cell))
}

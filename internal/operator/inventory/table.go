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
	headers   []string
	rows      []sheetRow
	omissions []fleet.Fault // what it lacks, without a row being wrong
}

// clearTemplateCells empties the cells in use that only Ansible can evaluate.
func (s *sheet) clearTemplateCells(columns []column) {
	for _, row := range s.rows {
		for i, cell := range row.cells[:min(len(row.cells), len(columns))] {
			if columns[i] != noColumn && strings.Contains(firstValue(cell), "{{") {
				row.cells[i] = nil
				s.omissions = fleet.Union(s.omissions, fleet.Fault{What: s.headers[i] + " is a template, " + quoteTruncated(cell[0]), Remedy: "write its value into the fleet file"})
			}
		}
	}
}

// sheetRow is what a list says of one machine: a cell for each title.
type sheetRow struct {
	line        int // 0 in JSON
	errorPrefix string
	cells       [][]string
	malformed   bool // its cells cannot be told apart
}

// maxHeaderLine is how many lines may stand above the titles of the columns.
const maxHeaderLine = 20

// readCSV reads what a spreadsheet saves as CSV. The separator is the one that makes the most
// titles known.
func readCSV(text string) (best *sheet, problem *fleet.Fault) {
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	bestCount := 0
	for _, separator := range ",;\t|" {
		if s := readCSVWithSeparator([]byte(text), separator); s != nil && countKnownColumns(s.headers) > bestCount {
			best, bestCount = s, countKnownColumns(s.headers)
		}
	}
	if best == nil {
		return nil, &fleet.Fault{Line: 1, What: "the column names are missing", Remedy: "name the column with the machines' " +
			"names host, and save the list as CSV or JSON; " + ansibleHint}
	}
	return best, nil
}

// readCSVWithSeparator reads a table with this separator. It returns nil if it finds no titles.
func readCSVWithSeparator(text []byte, separator rune) (s *sheet) {
	for line := 1; len(text) > 0 && (s != nil || line <= maxHeaderLine); {
		cells, length := readRecord(text, separator)
		switch {
		case s != nil && !slices.Equal(cells, s.headers): // they stand above each printed page
			s.rows = append(s.rows, newRow(line, cells))
		case s == nil && countKnownColumns(cells) > 0:
			s = &sheet{headers: cells}
		}
		line, text = line+bytes.Count(text[:length], []byte("\n")), text[length:]
	}
	return s
}

// maxStrayQuotes bounds the stray quotes of a record, each of which has it read again.
const maxStrayQuotes = 20

// readRecord reads the first record of a text, and returns its length. A stray quote, as in
// 19" rack, becomes an apostrophe. A record that cannot be read has no cells, and ends with its
// first line. LazyQuotes would read all lines after an open quote as one cell.
func readRecord(text []byte, separator rune) (cells []string, length int) {
	if text[0] == '\n' {
		return []string{}, 1
	}
	for range maxStrayQuotes {
		r := csv.NewReader(bytes.NewReader(text))
		r.Comma, r.TrimLeadingSpace = separator, separator != '\t'
		cells, err := r.Read()
		if err == nil {
			return cells, int(r.InputOffset())
		}
		parseErr, ok := errors.AsType[*csv.ParseError](err)
		if !ok || !errors.Is(err, csv.ErrBareQuote) {
			break
		}
		bytes.SplitN(text, []byte("\n"), parseErr.Line+1)[parseErr.Line-1][parseErr.Column-1] = '\''
	}
	firstLine, _, _ := bytes.Cut(text, []byte("\n"))
	return nil, min(len(firstLine)+1, len(text))
}

// countKnownColumns counts the titles that are known; without one for the machines' names there is
// none.
func countKnownColumns(cells []string) int {
	columns, _ := matchColumns(cells)
	if !slices.Contains(columns, hostColumn) {
		return 0
	}
	return len(slices.DeleteFunc(columns, func(c column) bool { return c == noColumn }))
}

func newRow(line int, cells []string) sheetRow {
	row := sheetRow{line: line, malformed: cells == nil, cells: make([][]string, len(cells))}
	for i, cell := range cells {
		if cell = strings.TrimSpace(cell); !isPlaceholder(cell) {
			row.cells[i] = []string{cell}
		}
	}
	return row
}

// isPlaceholder reports whether a cell is there to say that there is nothing to say.
func isPlaceholder(cell string) bool {
	return slices.Contains([]string{"", "-", "–", "—", "n/a", "none", "null", "nil"}, strings.ToLower(cell))
}

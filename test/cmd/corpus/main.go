// SPDX-License-Identifier: Apache-2.0

// Command corpus tests the verifier against event logs and certificates from real machines. Its
// argument is a directory with one subdirectory for each kind of file. Each subdirectory has a
// LIST.tsv, whose "expected" column describes the expected result for a file.
//
// Run it in the root of a checkout. It prints one line for each mismatch and a summary, and exits
// with status 1 if there are any mismatches.
package main

import (
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// checksByDir maps the name of a subdirectory to the function that checks its files.
var checksByDir = map[string]func(dir string, row listRow) error{
	"logs":  checkLog,
	"ek":    checkEK,
	"ek-ca": checkCA,
	// A check for operators' host lists would go here, under "inventory".
}

// A listRow is one row of a LIST.tsv, keyed by column name.
type listRow map[string]string

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: corpus FOLDER")
		os.Exit(2)
	}
	differences, err := compare(os.Args[1], os.Stdout)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if differences > 0 {
		os.Exit(1)
	}
}

// compare checks every listed file below dir, prints the mismatches to out, and returns their
// number.
func compare(dir string, out io.Writer) (differences int, err error) {
	entries, err := os.ReadDir(dir)
	files := 0
	for _, entry := range entries {
		check := checksByDir[entry.Name()]
		if check == nil {
			if entry.IsDir() {
				fmt.Fprintf(out, "%s: no check for this folder\n", entry.Name())
			}
			continue
		}
		rows, err := readList(filepath.Join(dir, entry.Name(), "LIST.tsv"))
		if err != nil {
			return 0, err
		}
		for _, row := range rows {
			files++
			if err := check(filepath.Join(dir, entry.Name()), row); err != nil {
				differences++
				fmt.Fprintf(out, "%s/%s: %v\n", entry.Name(), row["file"], err)
			}
		}
	}
	if err == nil && files == 0 {
		err = errors.New("no file is listed below " + dir)
	}
	fmt.Fprintf(out, "%d files, %d as expected, %d not\n", files, files-differences, differences)
	return differences, err
}

func readList(path string) (rows []listRow, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	reader := csv.NewReader(file)
	reader.Comma = '\t'
	reader.LazyQuotes = true
	lines, err := reader.ReadAll()
	if err != nil || len(lines) == 0 {
		return nil, fmt.Errorf("read %s: %d lines, %w", path, len(lines), err)
	}
	for _, line := range lines[1:] {
		row := listRow{}
		for i, name := range lines[0] {
			row[name] = line[i]
		}
		rows = append(rows, row)
	}
	return rows, nil
}

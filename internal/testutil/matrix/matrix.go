// SPDX-License-Identifier: Apache-2.0

// Package matrix selects the rows of a test matrix that is too slow to run in full for every
// commit. Start with [Sample].
//
// "make test-long" derives an offset from the commit, and passes it in OMEN_SAMPLE. Without that
// variable, every row is selected.
package matrix

import (
	"fmt"
	"os"
	"strconv"
	"time"
)

const offsetEnv = "OMEN_SAMPLE"

// IsFull reports whether every row is selected.
func IsFull() bool { return os.Getenv(offsetEnv) == "" }

// Sample returns every nth row, where n is stride, and at least one row if there are any. Any n
// consecutive offsets together select all rows.
//
// Choose a stride that shares no factor with the length of the matrix's inner loop. Otherwise, a
// run sees only some of that loop's values.
func Sample[Row any](rows []Row, stride int) []Row {
	var selected []Row
	for i, row := range rows {
		if Includes(i, min(stride, len(rows))) {
			selected = append(selected, row)
		}
	}
	return selected
}

// Includes reports whether the row with this index is selected. It is for tests that cannot list
// their rows in advance.
func Includes(index, stride int) bool {
	return IsFull() || index%stride == offset()%stride
}

// Seed returns the offset as the seed of a random test. If every row is selected, it returns the
// date, such as 20270102, so that each nightly run differs.
func Seed() uint64 {
	if IsFull() {
		year, month, day := time.Now().UTC().Date()
		return uint64(year*10_000 + int(month)*100 + day)
	}
	return uint64(offset())
}

func offset() int {
	text := os.Getenv(offsetEnv)
	number, err := strconv.Atoi(text)
	if err != nil || number < 0 {
		panic(fmt.Sprintf("%s must be a number that is not negative, but is %q", offsetEnv, text))
	}
	return number
}

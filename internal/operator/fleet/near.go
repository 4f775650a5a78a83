// SPDX-License-Identifier: Apache-2.0

package fleet

import "strings"

// near suggests the known word that is closest to a misspelled one.
func near(word string, known []string) string {
	best, least := "", 3 // two slips of the finger
	for _, candidate := range known {
		if d := distance(strings.ToLower(word), candidate); d < least {
			best, least = candidate, d
		}
	}
	if best == "" {
		return "valid keys are " + strings.Join(known, ", ")
	}
	return "did you mean " + best + "?"
}

// distance is how many letters have to be changed, added or left out (Levenshtein).
func distance(a, b string) int {
	if len(a) > 64 {
		return len(a)
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			change := diagonal
			if a[i] != b[j] {
				change++
			}
			diagonal = row[j+1]
			row[j+1] = min(change, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

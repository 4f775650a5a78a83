// SPDX-License-Identifier: Apache-2.0

package fleet

import "strings"

// suggestKey suggests the known word that is closest to a misspelled one.
func suggestKey(input string, known []string) string {
	best, bestDistance := "", 3 // two slips of the finger
	for _, candidate := range known {
		if d := editDistance(strings.ToLower(input), candidate); d < bestDistance {
			best, bestDistance = candidate, d
		}
	}
	if best == "" {
		return "valid keys are " + strings.Join(known, ", ")
	}
	return "did you mean " + best + "?"
}

// editDistance is how many letters have to be changed, added or left out (Levenshtein).
func editDistance(a, b string) int {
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
			substitution := diagonal
			if a[i] != b[j] {
				substitution++
			}
			diagonal = row[j+1]
			row[j+1] = min(substitution, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

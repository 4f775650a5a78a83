// SPDX-License-Identifier: Apache-2.0

package fleet

import "strings"

// suggestKey returns a hint with the known key that is closest to input. If no key is close, the
// hint lists all known keys.
func suggestKey(input string, known []string) string {
	best := ""
	bestDistance := 3 // tolerate up to two typos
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

// editDistance returns the Levenshtein distance between a and b. If a is longer than 64 bytes, it
// skips the computation and returns len(a).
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

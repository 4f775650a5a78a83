// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/shared/program"
)

// otherNames are other common names of programs.
var otherNames = map[string]string{"apache2": "apache", "httpd": "apache", "postgres": "postgresql", "pgsql": "postgresql"}

const keylime = "keylime"

// partsOf are the words and numbers of a text, in lower case.
func partsOf(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// programsIn are the programs that a text names. Agent, tenant, verifier and registrar are
// common words: they count beside the word Keylime alone.
func programsIn(text string) []string {
	parts, words := partsOf(text), []string{}
	for _, part := range parts {
		if word, renamed := otherNames[part]; renamed {
			part = word
		}
		p, _ := program.Find(part)
		if program.IsBuiltIn(part) && (!p.Certificates[0].Keylime || slices.Contains(parts, keylime)) && !slices.Contains(words, part) {
			words = append(words, part)
		}
	}
	return words
}

// programOf is the program that a text names and says nothing else of; "" if there is none.
func programOf(text string) string {
	words := programsIn(text)
	if len(words) != 1 {
		return ""
	}
	for _, part := range partsOf(text) {
		if part != keylime && len(programsIn(keylime+" "+part)) == 0 {
			return ""
		}
	}
	return words[0]
}

// quoted cuts and quotes a text of the list for an error.
func quoted(text string) string { return fmt.Sprintf("%.60q", text) }

// SPDX-License-Identifier: Apache-2.0

package program

import (
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
)

const (
	longest = 40
	// shortest is how long one of two words must be for them to differ by a misspelling: app,
	// api and web are good names for programs.
	shortest = 5
)

var form = regexp.MustCompile(`^[a-z][a-z0-9]*(-[a-z0-9]+)*$`)

// reserved are words that mean something else in the name of a PKI role, of a file or of a state
// folder, or as a profile or a key.
var reserved = []string{
	Server, Client, Both, "root", "ca", "clients-ca", "state", "keylime", "general",
	"name", "names", "dns", "ip", "uri", "usage", "profile", "role", "program", "programs", "user", "port",
}

// canBe reports whether a word can be a program that is none of Keylime's.
func canBe(word string) bool {
	return form.MatchString(word) && len(word) <= longest && !slices.Contains(reserved, word) && !strings.HasPrefix(word, "keylime-") &&
		!slices.ContainsFunc(ofKeylime(), func(p part) bool { return p.Name == word })
}

// Check says why a word is no program: it misspells one that is built in, or cannot be one.
func Check(word string) error {
	if IsBuiltIn(word) {
		return nil
	}
	_, can := Find(word)
	switch meant := Meant(word, Words()); {
	case meant != "":
		return errhint.Errorf("did you mean "+meant+"?", "unknown program %q", word)
	case !can:
		return errhint.Errorf("use another word of a-z, 0-9 and single hyphens, at most 40 characters long", "%q cannot be the name of a program", word)
	}
	return nil
}

// Meant returns the known word that somebody has misspelled, "" if there is none.
func Meant(word string, known []string) string {
	lower := strings.ToLower(word)
	for _, other := range known {
		if lower == other && word != other || max(len(word), len(other)) >= shortest && slip(lower, other) {
			return other
		}
	}
	return ""
}

// slip reports whether two words differ by one letter that is wrong, missing or added, or by two
// that changed places. A digit is no slip: nginx2 is the second nginx.
func slip(a, b string) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	swapped := len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0]
	return (a+b != "" && len(a) <= 1 && len(b) <= 1 || swapped) && !strings.ContainsAny(a+b, "0123456789")
}

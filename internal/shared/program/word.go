// SPDX-License-Identifier: Apache-2.0

package program

import (
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
)

const (
	maxNameLength = 40
	// minTypoLength is how long one of two words must be for them to differ by a misspelling: app,
	// api and web are good names for programs.
	minTypoLength = 5
)

var namePattern = regexp.MustCompile(`^[a-z][a-z0-9]*(-[a-z0-9]+)*$`)

// reservedNames are words that mean something else in the name of a PKI role, of a file or of a state
// folder, or as a profile or a key.
var reservedNames = []string{
	Server, Client, Both, "root", "ca", "clients-ca", "state", "keylime", "general",
	"name", "names", "dns", "ip", "uri", "usage", "profile", "role", "program", "programs", "user", "port",
}

// isValidGenericName reports whether a word can be a program that is none of Keylime's.
func isValidGenericName(name string) bool {
	return namePattern.MatchString(name) && len(name) <= maxNameLength && !slices.Contains(reservedNames, name) && !strings.HasPrefix(name, "keylime-") &&
		!slices.ContainsFunc(keylimeCertificates(), func(p keylimeCertificate) bool { return p.Name == name })
}

// Check says why a word is no program: it misspells one that is built in, or cannot be one.
func Check(name string) error {
	if IsBuiltIn(name) {
		return nil
	}
	_, valid := Find(name)
	switch suggestion := Meant(name, Words()); {
	case suggestion != "":
		return errhint.Errorf("did you mean "+suggestion+"?", "unknown program %q", name)
	case !valid:
		return errhint.Errorf("use another word of a-z, 0-9 and single hyphens, at most 40 characters long", "%q cannot be the name of a program", name)
	}
	return nil
}

// Meant returns the known word that somebody has misspelled, "" if there is none.
func Meant(name string, known []string) string {
	lower := strings.ToLower(name)
	for _, candidate := range known {
		if lower == candidate && name != candidate || max(len(name), len(candidate)) >= minTypoLength && isTypo(lower, candidate) {
			return candidate
		}
	}
	return ""
}

// isTypo reports whether two words differ by one letter that is wrong, missing or added, or by two
// that changed places. A digit is no slip: nginx2 is the second nginx.
func isTypo(a, b string) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	swapped := len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0]
	return (a+b != "" && len(a) <= 1 && len(b) <= 1 || swapped) && !strings.ContainsAny(a+b, "0123456789")
}

// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
)

// stringConstants returns the values of the string constants of the given type in a source file.
func stringConstants(t *testing.T, file, typeName string) []string {
	t.Helper()
	pattern := regexp.MustCompile(`(?m)^\s+\w+\s+` + typeName + `\s+= "([^"]+)"`)
	var found []string
	for _, match := range pattern.FindAllStringSubmatch(readFile(t, file), -1) {
		found = append(found, match[1])
	}
	if len(found) < 3 {
		t.Fatalf("%s: no constants of type %s", file, typeName)
	}
	return found
}

// TestRejectionRulesAreDocumented checks that the documentation has a row for every rejection rule.
// The row must state correctly whether the host may restart the login.
func TestRejectionRulesAreDocumented(t *testing.T) {
	body := findSection(t, readFile(t, "docs/protocol.md"), "## Refusals")
	for _, name := range stringConstants(t, "attest/refusal.go", "Rule") {
		rule := attest.Rule(name)
		if !rule.Known() {
			t.Errorf("rule %s is not known", rule)
		}
		want := "no"
		if rule.NeedsNewChallenge() {
			want = "yes"
		}
		if row := findRow(body, name); len(row) != 3 || row[2] != want {
			t.Errorf("rule %s: row %v, start over is %s", rule, row, want)
		}
	}
	for _, row := range tableRows(body) {
		for _, name := range codeSpans(row[0]) {
			if !attest.Rule(name).Known() {
				t.Errorf("%s is not a rule", name)
			}
		}
	}
}

func TestProtocolLimitsAreDocumented(t *testing.T) {
	text := readFile(t, "docs/protocol.md")
	for phrase, matchesCode := range map[string]bool{
		"| 5, of 4 KiB each |":                attest.MaxIntermediates == 5 && attest.MaxCertificate == 4<<10,
		"whole message at most 64 KiB":        attest.MaxChallengeRequest == 64<<10,
		"| 1 KiB |":                           attest.MaxQuote == 1<<10,
		"| 600 bytes |":                       attest.MaxSignature == 600,
		"| 16, of 256 bytes each |":           attest.MaxKeys == 16 && attest.MaxKey == 256,
		"`0x81010020`":                        attest.AKHandle == 0x81010020,
		"The public area is 120 bytes long":   len(new(attest.AK).Public()) == 120,
		"SHA-256(`omen attestation key 1`)":   true,
		`SHA-256("omen/1/quote/" ‖ kind)`:     true,
		"exactly 1":                           attest.Version == 1,
		"| 512 bytes; must be the template's": attest.MaxAKPublic == 512,
	} {
		if !matchesCode || !strings.Contains(text, phrase) {
			t.Errorf("%q: in the document %t, in the code %t", phrase, strings.Contains(text, phrase), matchesCode)
		}
	}
}

// TestErrorKeywordsAreDocumented checks that the table of errors in docs/operate.md lists exactly
// the rules and error kinds that can appear in a message.
func TestErrorKeywordsAreDocumented(t *testing.T) {
	known := []string{}
	for _, source := range []struct{ file, typeName string }{
		{"attest/refusal.go", "Rule"}, {"internal/host/bao/error.go", "Kind"}, {"issuer/verify.go", "Rule"},
	} {
		known = append(known, stringConstants(t, source.file, source.typeName)...)
	}
	// Two error kinds need no row: "refused" always comes with a rule, and "cancelled" means that
	// the user pressed Ctrl-C.
	known = slices.DeleteFunc(known, func(keyword string) bool { return keyword == "refused" || keyword == "cancelled" })
	var documented []string
	for _, row := range tableRows(findSection(t, readFile(t, operateDoc), "## Errors")) {
		if len(row) == 2 {
			documented = append(documented, codeSpans(row[0])...)
		}
	}
	for _, keyword := range known {
		if !slices.Contains(documented, keyword) {
			t.Errorf("no row for %s", keyword)
		}
	}
	for _, keyword := range documented {
		if !slices.Contains(known, keyword) {
			t.Errorf("no error contains %s", keyword)
		}
	}
}

// TestExitCodesAreDocumented checks that the table lists the exit codes 0 to 9 in order, and maps
// every renewal step to a code.
func TestExitCodesAreDocumented(t *testing.T) {
	var codes, steps []string
	for _, row := range tableRows(findSection(t, readFile(t, operateDoc), "## Errors")) {
		if len(row) != 3 || len(row[0]) != 1 {
			continue
		}
		codes = append(codes, row[0])
		steps = append(steps, codeSpans(row[2])...)
	}
	if got := strings.Join(codes, ""); got != "0123456789" {
		t.Errorf("codes %s", got)
	}
	for _, step := range stringConstants(t, "internal/host/step/step.go", "Step") {
		if !slices.Contains(steps, step) {
			t.Errorf("no exit code for step %s", step)
		}
	}
	source := readFile(t, "cmd/omen-agent/exit.go")
	for _, code := range codes[1:] {
		if !regexp.MustCompile(`(?m)^\s+exit\w+\s+= ` + code + `\b`).MatchString(source) {
			t.Errorf("the program has no exit code %s", code)
		}
	}
}

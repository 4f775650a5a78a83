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

// TestRejectionRulesAreDocumented checks that the protocol names every rejection rule, and lists
// exactly those after which the host may restart the login.
func TestRejectionRulesAreDocumented(t *testing.T) {
	text := readFile(t, protocolDoc)
	body := findSection(t, text, "## Rejection rules")
	_, rest, _ := strings.Cut(body, "Retry once with a new challenge after")
	retried, _, _ := strings.Cut(rest, ".")
	for _, name := range stringConstants(t, "attest/refusal.go", "Rule") {
		rule, span := attest.Rule(name), "`"+name+"`"
		if !rule.Known() {
			t.Errorf("rule %s is not known", rule)
		}
		if !strings.Contains(text, span) {
			t.Errorf("the protocol lacks the rule %s", rule)
		}
		if got := strings.Contains(retried, span); got != rule.NeedsNewChallenge() {
			t.Errorf("rule %s: listed for a retry is %t, want %t", rule, got, !got)
		}
	}
	for _, name := range codeSpans(rest) {
		if !strings.HasPrefix(name, "omen: ") && !attest.Rule(name).Known() {
			t.Errorf("%s is not a rule", name)
		}
	}
}

func TestProtocolLimitsAreDocumented(t *testing.T) {
	text := readFile(t, protocolDoc)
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

// TestErrorKeywordsAreDocumented checks that Troubleshooting has a heading for exactly the rules and
// error kinds that can appear in a message.
func TestErrorKeywordsAreDocumented(t *testing.T) {
	text := readFile(t, troubleshootingDoc)
	for _, source := range []struct{ heading, file, typeName string }{
		{"## Refused logins", "attest/refusal.go", "Rule"},
		{"## Connection and request errors", "internal/host/bao/error.go", "Kind"},
		{"## Rejected certificates", "issuer/verify.go", "Rule"},
	} {
		var documented []string
		for _, title := range subheadings(findSection(t, text, source.heading)) {
			documented = append(documented, strings.Fields(title)[0])
		}
		if want := stringConstants(t, source.file, source.typeName); !slices.Equal(documented, want) {
			t.Errorf("%s: keywords %v, want %v", source.heading, documented, want)
		}
	}
	if all := anchors(text); len(slices.Compact(slices.Sorted(slices.Values(all)))) != len(all) {
		t.Errorf("two headings have the same anchor: %v", all)
	}
}

// TestExitCodesAreDocumented checks that the tables list each program's exit codes in order, and
// map every renewal step to a code.
func TestExitCodesAreDocumented(t *testing.T) {
	text := readFile(t, errorsDoc)
	for program, want := range map[string]string{"omen-agent": "0 1 2 3 4 5 6 7 8 9", "omen": "0 1 2 3 4 10"} {
		var codes []string
		for _, row := range tableRows(findSection(t, text, "## Exit codes of "+program))[2:] {
			codes = append(codes, row[0])
		}
		if got := strings.Join(codes, " "); got != want {
			t.Fatalf("%s: codes %s, want %s", program, got, want)
		}
		source := readFile(t, "cmd/"+program+"/exit.go")
		for _, code := range codes[1:] {
			if !regexp.MustCompile(`(?m)^\s+exit\w+\s+= ` + code + `\b`).MatchString(source) {
				t.Errorf("%s has no exit code %s", program, code)
			}
		}
	}
	steps := findSection(t, text, "## Steps of a renewal")
	for _, step := range stringConstants(t, "internal/host/step/step.go", "Step") {
		if row := findRow(steps, step); len(row) != 3 || row[2] == "" {
			t.Errorf("no exit code for step %s", step)
		}
	}
}

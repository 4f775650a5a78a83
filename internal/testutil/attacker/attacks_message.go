// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"encoding/base64"
	"fmt"
	"strings"

	"funlab.casa/omen/attest"
)

const (
	threatSize   = "field too large"
	threatSyntax = "field not base64, absent, of another type or of another message; unknown field"
	threatText   = "replacement or control characters and terminal escapes in anything shown or logged"
)

func sizeAttacks() []Attack {
	oversizedRequestAttack := func(name string, mutate func(*attest.ChallengeRequest)) Attack {
		return challengeRequestAttack("size/"+name, threatSize, attest.RuleSize, func(_ *Scenario, m *attest.ChallengeRequest) error {
			mutate(m)
			return nil
		})
	}
	oversizedLoginAttack := func(name string, mutate func(*attest.LoginRequest)) Attack {
		return loginRequestAttack("size/"+name, threatSize, attest.RuleSize, mutate)
	}
	oversizedBytes := func(limit int) []byte { return make([]byte, limit+1) }
	distinctByteSlices := func(n, size int) [][]byte {
		list := make([][]byte, n)
		for i := range list {
			list[i] = append(make([]byte, size-1), byte(i+1))
		}
		return list
	}
	return []Attack{
		oversizedRequestAttack("EK certificate", func(m *attest.ChallengeRequest) { m.EKCertificate = oversizedBytes(attest.MaxCertificate) }),
		oversizedRequestAttack("six intermediates", func(m *attest.ChallengeRequest) { m.Intermediates = distinctByteSlices(attest.MaxIntermediates+1, 8) }),
		oversizedRequestAttack("intermediate", func(m *attest.ChallengeRequest) { m.Intermediates = [][]byte{oversizedBytes(attest.MaxCertificate)} }),
		oversizedRequestAttack("ek_public", func(m *attest.ChallengeRequest) {
			m.EKCertificate = nil
			m.Intermediates = nil
			m.EKPublic = oversizedBytes(attest.MaxEKPublic)
		}),
		oversizedRequestAttack("AK", func(m *attest.ChallengeRequest) { m.AKPublic = oversizedBytes(attest.MaxAKPublic) }),
		oversizedRequestAttack("role name", func(m *attest.ChallengeRequest) { m.Role = strings.Repeat("a", 129) }),
		oversizedRequestAttack("whole request", func(m *attest.ChallengeRequest) { m.EKCertificate = oversizedBytes(attest.MaxChallengeRequest) }),
		oversizedLoginAttack("challenge", func(m *attest.LoginRequest) { m.Challenge = oversizedBytes(attest.MaxChallenge) }),
		oversizedLoginAttack("role name of the login", func(m *attest.LoginRequest) { m.Role = strings.Repeat("a", 129) }),
		oversizedLoginAttack("audience", func(m *attest.LoginRequest) { m.Audience = strings.Repeat("a", attest.MaxAudience+1) }),
		oversizedLoginAttack("quote", func(m *attest.LoginRequest) { m.Quote = oversizedBytes(attest.MaxQuote) }),
		oversizedLoginAttack("signature", func(m *attest.LoginRequest) { m.Signature = oversizedBytes(attest.MaxSignature) }),
		oversizedLoginAttack("17 keys", func(m *attest.LoginRequest) { m.Keys = distinctByteSlices(attest.MaxKeys+1, 8) }),
		oversizedLoginAttack("key", func(m *attest.LoginRequest) { m.Keys = [][]byte{oversizedBytes(attest.MaxKey)} }),
		oversizedLoginAttack("certification", func(m *attest.LoginRequest) {
			m.Keys = [][]byte{{1}}
			m.Certify = []*attest.Certification{{Info: oversizedBytes(attest.MaxQuote), Signature: []byte{1}}}
		}),
		oversizedLoginAttack("certification's signature", func(m *attest.LoginRequest) {
			m.Keys = [][]byte{{1}}
			m.Certify = []*attest.Certification{{Info: []byte{1}, Signature: oversizedBytes(attest.MaxSignature)}}
		}),
		oversizedLoginAttack("25 PCR values", func(m *attest.LoginRequest) { m.PCRs = distinctByteSlices(attest.MaxPCR+2, 32) }),
		oversizedLoginAttack("PCR value", func(m *attest.LoginRequest) { m.PCRs = [][]byte{oversizedBytes(attest.MaxPCRValue)} }),
		oversizedLoginAttack("event log", func(m *attest.LoginRequest) {
			m.PCRs = [][]byte{{1}}
			m.EventLog = oversizedBytes(attest.MaxEventLog)
		}),
		oversizedLoginAttack("whole login", func(m *attest.LoginRequest) {
			m.PCRs = [][]byte{{1}}
			m.EventLog = oversizedBytes(attest.MaxLoginRequest)
		}),
		oversizedLoginAttack("wanted name", func(m *attest.LoginRequest) { m.WantedName = strings.Repeat("a", attest.MaxWantedName+1) }),
	}
}

// malformedRequestAttack returns an attack that sends a syntactically invalid challenge request.
func malformedRequestAttack(name string, mutate func(map[string]any)) Attack {
	return challengeJSONAttack("syntax/request: "+name, threatSyntax, attest.RuleSyntax, mutate)
}

// malformedLoginAttack returns an attack that sends a syntactically invalid login request.
func malformedLoginAttack(name string, mutate func(map[string]any)) Attack {
	return loginJSONAttack("syntax/login: "+name, threatSyntax, attest.RuleSyntax, mutate)
}

// setField returns a function that sets a JSON field to value.
func setField(field string, value any) func(map[string]any) {
	return func(m map[string]any) { m[field] = value }
}

// deleteFields returns a function that deletes the given JSON fields.
func deleteFields(fields ...string) func(map[string]any) {
	return func(m map[string]any) {
		for _, field := range fields {
			delete(m, field)
		}
	}
}

// invalidVersions are values that the server must reject in the JSON field "v".
var invalidVersions = []any{0, 2, -1, 1.5, 1e300, "1", nil, true, []int{1}}

func requestSyntaxAttacks() []Attack {
	list := []Attack{
		malformedRequestAttack("empty", func(m map[string]any) { clear(m) }),
		malformedRequestAttack("role in upper case beside it", func(m map[string]any) { m["Role"] = m["role"] }),
		malformedRequestAttack("field of the login", setField("quote", "AA==")),
		malformedRequestAttack("role with a slash", setField("role", "../config")),
		malformedRequestAttack("empty role", setField("role", "")),
		malformedRequestAttack("no EK", deleteFields("ek_certificate", "intermediates")),
		malformedRequestAttack("empty intermediate", setField("intermediates", []string{""})),
		malformedRequestAttack("intermediates is text", setField("intermediates", "AA==")),
		malformedRequestAttack("AK without padding", setField("ak_public", "AAA")),
		malformedRequestAttack("AK in base64 of URLs", setField("ak_public", strings.Repeat("-_-_", 22))),
		malformedRequestAttack("AK is a number", setField("ak_public", 1)),
		malformedRequestAttack("AK is a list of numbers", setField("ak_public", []int{1, 1000})),
		malformedRequestAttack("AK is an object", setField("ak_public", map[string]any{"x": 1})),
	}
	for _, version := range invalidVersions {
		list = append(list, malformedRequestAttack(fmt.Sprintf("version %#v", version), setField("v", version)))
	}
	for _, field := range []string{"v", "role", "ak_public"} {
		list = append(list, malformedRequestAttack(field+" absent", deleteFields(field)))
	}
	return list
}

func loginSyntaxAttacks() []Attack {
	b64 := base64.StdEncoding.EncodeToString
	list := []Attack{
		malformedLoginAttack("empty", func(m map[string]any) { clear(m) }),
		malformedLoginAttack("field of the request", setField("ak_public", "AA==")),
		malformedLoginAttack("a TPM ID of its own choice", setField("tpm_id", "sha256-"+strings.Repeat("0", 64))),
		malformedLoginAttack("a host of its own choice", setField("host", "spire")),
		malformedLoginAttack("event log without PCR values", setField("event_log", b64([]byte{1}))),
		malformedLoginAttack("hash of the event log of 31 bytes", setField("event_log_hash", b64(make([]byte, 31)))),
		malformedLoginAttack("hash of the event log of 33 bytes", setField("event_log_hash", b64(make([]byte, 33)))),
		malformedLoginAttack("keys in descending order", setField("keys", []string{b64([]byte{2}), b64([]byte{1})})),
		malformedLoginAttack("key twice", setField("keys", []string{b64([]byte{1}), b64([]byte{1})})),
		malformedLoginAttack("empty key", setField("keys", []string{""})),
		malformedLoginAttack("certification without key", setField("certify", []any{map[string]any{"info": "AA==", "signature": "AA=="}})),
		malformedLoginAttack("certification empty", func(m map[string]any) {
			m["keys"] = []string{b64([]byte{1})}
			m["certify"] = []any{map[string]any{}}
		}),
		malformedLoginAttack("certification with a field more", func(m map[string]any) {
			m["keys"] = []string{b64([]byte{1})}
			m["certify"] = []any{map[string]any{"info": "AA==", "signature": "AA==", "name": "AA=="}}
		}),
		malformedLoginAttack("empty PCR value", setField("pcrs", []string{""})),
		malformedLoginAttack("ticket of 31 bytes", setField("ticket", b64(make([]byte, 31)))),
		malformedLoginAttack("ticket of 33 bytes", setField("ticket", b64(make([]byte, 33)))),
		malformedLoginAttack("empty audience", setField("audience", "")),
		malformedLoginAttack("audience not ASCII", setField("audience", "https://spıre.example:8200||auth/tpm")),
		malformedLoginAttack("wanted name with a dot", setField("wanted_name", "a.b")),
		malformedLoginAttack("wanted name root", setField("wanted_name", "root")),
		malformedLoginAttack("wanted name in upper case", setField("wanted_name", "Spire")),
		malformedLoginAttack("wanted name with a slash", setField("wanted_name", "../spire")),
		malformedLoginAttack("wanted name is a list", setField("wanted_name", []string{"spire"})),
	}
	for _, version := range invalidVersions {
		list = append(list, malformedLoginAttack(fmt.Sprintf("version %#v", version), setField("v", version)))
	}
	for _, field := range []string{"v", "role", "challenge", "audience", "quote", "signature", "event_log_hash"} {
		list = append(list, malformedLoginAttack(field+" absent", deleteFields(field)), malformedLoginAttack(field+" null", setField(field, nil)))
	}
	return list
}

// unsafeStrings are strings that must never reach a terminal or a log.
var unsafeStrings = []struct{ name, text string }{
	{"terminal escape", "\x1b[2J\x1b]0;owned\x07"},
	{"control character of 8 bits", "\u009b2J"},
	{"line feed", "a\nb"},
	{"NUL", "a\x00b"},
	{"replacement character", "a\ufffdb"},
	{"text turned around", "a\u202eb"},
	{"quotation", `a" rule="none`},
}

func unsafeTextAttacks() []Attack {
	var list []Attack
	for _, unsafeString := range unsafeStrings {
		for _, field := range []string{"role", "ek_certificate", "ak_public", "ek_public", unsafeString.text} {
			list = append(list, challengeJSONAttack("text/request: "+unsafeString.name+" in "+fieldLabel(field, unsafeString.text), threatText, attest.RuleSyntax,
				func(m map[string]any) { m[field] = unsafeString.text }))
		}
		list = append(list, challengeJSONAttack("text/request: "+unsafeString.name+" in intermediates", threatText, attest.RuleSyntax,
			func(m map[string]any) { m["intermediates"] = []string{unsafeString.text} }))
		for _, field := range []string{"role", "audience", "challenge", "quote", "signature", "event_log_hash", "event_log", "ticket", "wanted_name", unsafeString.text} {
			list = append(list, loginJSONAttack("text/login: "+unsafeString.name+" in "+fieldLabel(field, unsafeString.text), threatText, attest.RuleSyntax,
				func(m map[string]any) { m[field] = unsafeString.text }))
		}
		for _, field := range []string{"keys", "pcrs"} {
			list = append(list, loginJSONAttack("text/login: "+unsafeString.name+" in "+field, threatText, attest.RuleSyntax,
				func(m map[string]any) { m[field] = []string{unsafeString.text} }))
		}
	}
	return list
}

// fieldLabel returns a description of a JSON field for use in an attack's name. It returns a
// harmless placeholder if field equals text, the unsafe string under test.
func fieldLabel(field, text string) string {
	if field == text {
		return "a field's name"
	}
	return field
}

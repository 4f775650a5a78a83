// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
)

const protocolDoc = "attest/PROTOCOL.md"

// TestProtocolFieldsAreDocumented checks that every field of a message has a row in the message's
// section, and that every row describes an existing field.
func TestProtocolFieldsAreDocumented(t *testing.T) {
	text := readFile(t, protocolDoc)
	for heading, messages := range map[string][]any{
		"## Message 1: challenge": {attest.ChallengeRequest{}, attest.Challenge{}},
		"## Message 2: login":     {attest.LoginRequest{}},
	} {
		body := findSection(t, text, heading)
		var fields []string
		for _, message := range messages {
			fields = append(fields, jsonFields(message)...)
		}
		for _, field := range fields {
			if findRow(body, field) == nil {
				t.Errorf("%s: no row for %s", heading, field)
			}
		}
		for _, row := range tableRows(body) {
			if spans := codeSpans(row[0]); len(row) == 3 && len(spans) == 1 && !slices.Contains(fields, spans[0]) {
				t.Errorf("%s: there is no field %s", heading, spans[0])
			}
		}
	}
}

func jsonFields(message any) []string {
	var names []string
	for _, field := range reflect.VisibleFields(reflect.TypeOf(message)) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		names = append(names, name)
	}
	return names
}

func TestLoginLimitsAreDocumented(t *testing.T) {
	body := findSection(t, readFile(t, protocolDoc), "## Message 2: login")
	for phrase, matchesCode := range map[string]bool{
		"| 1 KiB and 600 bytes each |":                       attest.MaxQuote == 1<<10 && attest.MaxSignature == 600,
		"| 24, of 64 bytes each |":                           attest.MaxPCR+1 == 24 && attest.MaxPCRValue == 64,
		"| 1 MiB, or what the mount says |":                  attest.MaxEventLog == 1<<20,
		"| 32 bytes |":                                       attest.TicketSize == 32,
		"| 63 bytes |":                                       attest.MaxWantedName == 63,
		"at most 64 KiB and the log's base64":                attest.MaxLoginRequest == 64<<10+attest.MaxEventLog*4/3,
		`SHA-256("omen/1/certify/" ‖ kind) ‖ SHA-256(S) ‖ S`: true,
	} {
		if !matchesCode || !strings.Contains(body, phrase) {
			t.Errorf("%q: in the document %t, in the code %t", phrase, strings.Contains(body, phrase), matchesCode)
		}
	}
}

// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/testutil/clidoctest"
	"funlab.casa/omen/internal/testutil/must"
)

func commandModel(t *testing.T) *kong.Application {
	t.Helper()
	parser, err := newParser(new(cli), io.Discard, io.Discard)
	must.OK(t, err)
	return parser.Model
}

func TestManualPage(t *testing.T) {
	code, page, stderr := runOmen(t, "manual", "--date", "2026-11-24")
	if code != 0 {
		t.Fatal(stderr)
	}
	plainText := clidoctest.CheckManPage(t, commandModel(t), page)
	for _, want := range []string{".B omen join-command", ".B omen replace-tpm\n[\\fIoptions\\fR]\n\\fIHOST\\fR\n\\fITPM\\fR\n", "BAO_CACERT", "2026-11-24", "[host.NAME]", "ssh_user", "postgresql", `\fB10\fR`} {
		if !strings.Contains(plainText, want) {
			t.Errorf("%q is not in the page", want)
		}
	}
	if code, _, _ := runOmen(t, "manual", "--date", "today"); code != exitUsage {
		t.Errorf("invalid date: exit code %d", code)
	}
}

func TestCompletions(t *testing.T) {
	clidoctest.CheckCompletions(t, commandModel(t), []clidoctest.CompletionCase{
		{Line: "omen ", Want: []string{"init", "join-command", "hosts"}, Unwanted: "manual"},
		{Line: "omen jo", Want: []string{"join-command"}, Unwanted: "init"},
		{Line: "omen init --pki", Want: []string{"--pki", "--pki-root"}, Unwanted: "--yes"},
		{Line: "omen --output ", Want: []string{"json", "text"}, Unwanted: "init"},
	})
	if code, stdout, stderr := runOmen(t, "completion", "bash"); code != 0 || !strings.Contains(stdout, "complete -F _omen omen") {
		t.Errorf("%d: %s%s", code, stdout, stderr)
	}
}

// The tests in internal/operator/fleet compare the schema with the parser. This test checks only
// that "omen schema" prints it.
func TestSchemaCommandPrintsFleetSchema(t *testing.T) {
	code, stdout, stderr := runOmen(t, "schema")
	var schema struct{ Title string }
	if err := json.Unmarshal([]byte(stdout), &schema); code != 0 || err != nil || schema.Title != "Fleet file of omen" {
		t.Errorf("%d, %v: %s%s", code, err, stdout, stderr)
	}
}

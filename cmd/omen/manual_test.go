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

func model(t *testing.T) *kong.Application {
	t.Helper()
	parser, err := newParser(new(cli), io.Discard, io.Discard)
	must.OK(t, err)
	return parser.Model
}

func TestManualPage(t *testing.T) {
	code, page, errs := command(t, "manual", "--date", "2026-11-24")
	if code != 0 {
		t.Fatal(errs)
	}
	plain := clidoctest.Page(t, model(t), page)
	for _, want := range []string{".B omen join-line", "2026-11-24", "[host.NAME]", "ssh_user", "postgresql", `\fB10\fR`} {
		if !strings.Contains(plain, want) {
			t.Errorf("%q is not in the page", want)
		}
	}
	if code, _, _ := command(t, "manual", "--date", "today"); code != exitUsage {
		t.Errorf("a date that is none: exit code %d", code)
	}
}

func TestCompletions(t *testing.T) {
	clidoctest.Completions(t, model(t), []clidoctest.Typed{
		{Line: "omen ", Want: []string{"init", "join-line", "hosts"}, Never: "manual"},
		{Line: "omen jo", Want: []string{"join-line"}, Never: "init"},
		{Line: "omen init --pki", Want: []string{"--pki", "--pki-root"}, Never: "--yes"},
		{Line: "omen --output ", Want: []string{"json", "text"}, Never: "init"},
	})
	if code, out, errs := command(t, "completion", "bash"); code != 0 || !strings.Contains(out, "complete -F _omen omen") {
		t.Errorf("%d: %s%s", code, out, errs)
	}
}

// TestSchema: what is printed is the schema that tests of internal/operator/fleet hold against the
// parser.
func TestSchema(t *testing.T) {
	code, out, errs := command(t, "schema")
	var schema struct{ Title string }
	if err := json.Unmarshal([]byte(out), &schema); code != 0 || err != nil || schema.Title != "Fleet file of omen" {
		t.Errorf("%d, %v: %s%s", code, err, out, errs)
	}
}

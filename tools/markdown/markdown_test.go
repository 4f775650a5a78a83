// SPDX-License-Identifier: Apache-2.0

package markdown

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const testMarkdown = "# Title\n\nOne file, `/etc/a-b.toml`; see [there](x.md#y).\n\n## [table]\n\n" +
	"| Key | Default | Meaning |\n|---|---|---|\n| `name` | required | A **bold** word\\|. |\n| `ttl` | `24h` | Life. |\n\n" +
	"### Below\n\n* one\n* .two, *three* and it's four\n\n```toml\n[a]\n.b = 'c\\d'\n```\n\nThe end.\n"

const wantRoff = `.TH AGENT.TOML 5 2026-11-24 "x v1"
.SH NAME
agent.toml \- words
.SH DESCRIPTION
One file, \fB/etc/a\-b.toml\fR; see there (\%docs/x.md).
.SH [table]
.TP
\fBname\fR
A \fBbold\fR word|.
.br
Required.
.TP
\fBttl\fR
Life.
.br
\fIDefault:\fR \fB24h\fR
.SS Below
.IP \(bu 2
one
.IP \(bu 2
\&.two, \fIthree\fR and it\(aqs four
.PP
.RS 4
.nf
[a]
\&.b = \(aqc\ed\(aq
.fi
.RE
.PP
The end.
.SH SEE ALSO
.BR x (1),
.BR y (5)
.PP
Paths that end in .md refer to the manual, which the package omen installs in /usr/share/doc/omen.
`

var testHeader = Header{
	Name: "agent.toml", Section: 5, Date: time.Date(2026, 11, 24, 0, 0, 0, 0, time.UTC), Version: "x v1",
	Summary: "words", SeeAlso: []string{"x(1)", "y(5)"},
	SourcePath: "docs/page.md", ManPages: map[string]string{"docs/reference/y.md": "y(5)"},
}

func TestToManPage(t *testing.T) {
	got, err := ToManPage([]byte(testMarkdown), testHeader)
	if err != nil || string(got) != wantRoff {
		t.Errorf("%v\n%s", err, got)
	}
	checkLint(t, got)
}

func checkLint(t *testing.T, roff []byte) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "agent.toml.5")
	if err := os.WriteFile(file, roff, 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mandoc", "-T", "lint", "-W", "warning", file).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("mandoc: %v\n%s", err, out)
	}
}

func TestToManPageConvertsEachConstruct(t *testing.T) {
	for name, tc := range map[string]struct{ markdown, want string }{
		"numbered list":      {"2. two\n3. three\n", ".IP 2. 4\ntwo\n.IP 3. 4\nthree\n"},
		"code in a list":     {"1. Run:\n\n   ```sh\n   ls\n   ```\n", ".IP 1. 4\nRun:\n.RS 4\n.PP\n.RS 4\n.nf\nls\n.fi\n.RE\n.RE\n"},
		"nested list":        {"- a\n  - b\n", ".IP \\(bu 2\na\n.RS 2\n.IP \\(bu 2\nb\n.RE\n"},
		"comments":           {"<!-- wait -->\nOne<!-- x --> two.\n", "One two.\n"},
		"diagram":            {"```mermaid\ngraph TD\n```\n\nText.\n", "Text.\n"},
		"warning":            {"> [!WARNING]\n> Careful.\n", ".RS 4\n.PP\n\\fBWarning:\\fR Careful.\n.RE\n"},
		"link in the page":   {"[Here](#here).\n", "Here.\n"},
		"link to a man page": {"[Keys](reference/y.md#z).\n", "Keys (see y(5)).\n"},
		"link to a site":     {"[Site](https://example.test/#a).\n", "Site (\\%https://example.test/#a).\n"},
		"two columns":        {"| Code | Text |\n|---|---|\n| 8 | Failed. |\n", ".TP\n\\fB8\\fR\nFailed.\n"},
		"three columns": {"| Symptom | Cause | Fix |\n|---|---|---|\n| Slow | Load. | Wait. |\n",
			".TP\n\\fBSlow\\fR\n\\fICause:\\fR Load.\n.br\n\\fIFix:\\fR Wait.\n"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := ToManPage([]byte(tc.markdown), testHeader)
			if err != nil || !strings.Contains(string(got), ".SH DESCRIPTION\n"+tc.want+".SH SEE ALSO\n") {
				t.Errorf("%v\n%s", err, got)
			}
			checkLint(t, got)
		})
	}
}

// Unsupported constructs must fail rather than disappear from the manual page.
func TestToManPageRejectsUnsupportedMarkdown(t *testing.T) {
	for _, text := range []string{"![picture](x.png)\n", "<div>x</div>\n", "---\n", "- a\n\n  <div>x</div>\n", "a <b>c</b>\n", "| a |\n|---|\n| ![x](y) |\n"} {
		if got, err := ToManPage([]byte(text), testHeader); err == nil || !strings.Contains(err.Error(), "cannot convert") {
			t.Errorf("%q: %v\n%s", text, err, got)
		}
	}
}

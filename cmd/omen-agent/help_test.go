// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/testutil/clidoctest"
	"funlab.casa/omen/internal/testutil/must"
)

func runInProcess(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	code = run(t.Context(), args, &out, &errs)
	return code, out.String(), errs.String()
}

func TestExamplesParse(t *testing.T) {
	clidoctest.CheckExamples(t, func() *kong.Kong { return must.Get(newParser(new(cli), io.Discard, io.Discard))(t) })
}

func TestHelpOfEveryCommand(t *testing.T) { clidoctest.CheckHelp(t, cliModel(t), runInProcess) }

func TestCommandLineConventions(t *testing.T) {
	clidoctest.CheckConventions(t, "omen-agent", runInProcess)
}

func TestReference(t *testing.T) {
	const introduction = "`omen-agent` runs on each host, where it gets, installs and renews certificates. Run it as root. " +
		"`omen-agent help COMMAND` and `man omen-agent` show the same text. For the operator's tool, see the [omen command reference](commands-omen.md)."
	clidoctest.CheckReference(t, cliModel(t), manPageInfo(time.Time{}), introduction, *update)
}

// kong suggests the closest spelling, and "uninstall" asks no question.
func TestSuggestionIsNeverTheOppositeCommand(t *testing.T) {
	for word, wantSuggestion := range map[string]bool{"install": false, "reinstall": false, "re-install": false, "seal": false, "unjoin": false, "uninstal": true, "unsael": true} {
		code, _, stderr := runInProcess(t, word)
		if code != exitUsage || strings.Contains(stderr, "did you mean") != wantSuggestion {
			t.Errorf("omen-agent %s: exit code %d:\n%s", word, code, stderr)
		}
	}
}

// SPDX-License-Identifier: Apache-2.0

package clidoctest

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/clidoc"
)

// A Runner runs the program in this process, and returns its exit code and output.
type Runner func(t *testing.T, args ...string) (code int, stdout, stderr string)

// CheckExamples checks that every visible command has an example that selects it, and that all of
// its examples parse. It runs no command. newParser must return a new parser on each call.
func CheckExamples(t *testing.T, newParser func() *kong.Kong) {
	t.Helper()
	t.Chdir(t.TempDir())
	app := newParser().Model
	// An invocation ends at a pipe, a redirection or the end of a substitution.
	invocationPattern := regexp.MustCompile(`(?:^|[(|] ?)` + app.Name + ` ([^|>)]*)`)
	walkCommands(app.Node, nil, func(node *kong.Node, path []string) {
		isShown := false
		for _, example := range clidoc.Examples(app.Name, node) {
			match := invocationPattern.FindStringSubmatch(example.Command)
			if match == nil || example.Purpose == "" {
				t.Errorf("%v: incomplete example %+v", path, example)
				continue
			}
			parsed, err := clidoc.Parse(newParser(), prepareArgs(t, match[1]))
			if err != nil {
				t.Errorf("%s: %v", example.Command, err)
				continue
			}
			isShown = isShown || strings.HasPrefix(parsed.Command(), strings.Join(path, " "))
		}
		if !isShown {
			t.Errorf("%v has no example", path)
		}
	})
}

// prepareArgs splits an example into arguments. It creates the files that the parser would open.
func prepareArgs(t *testing.T, text string) []string {
	t.Helper()
	args := strings.Fields(strings.ReplaceAll(text, "'", ""))
	for _, arg := range args {
		if strings.HasSuffix(arg, ".pem") || strings.HasSuffix(arg, ".deb") {
			must.OK(t, os.WriteFile(arg, nil, 0o600))
		}
	}
	return args
}

// CheckHelp checks that "help COMMAND" and "COMMAND --help" print the same text for every visible
// command. The text must fit a terminal, and show the command's examples and defaults.
func CheckHelp(t *testing.T, app *kong.Application, run Runner) {
	t.Helper()
	walkCommands(app.Node, nil, func(node *kong.Node, path []string) {
		code, text, stderr := run(t, append([]string{"help"}, path...)...)
		flagCode, flagText, _ := run(t, append(slices.Clone(path), "--help")...)
		if code != 0 || flagCode != 0 || stderr != "" || text != flagText {
			t.Errorf("%v: exit codes %d and %d: %s%s", path, code, flagCode, stderr, cmp.Diff(text, flagText))
		}
		description, _, hasExamples := strings.Cut(text, "\nExamples:\n")
		if !hasExamples {
			t.Errorf("%v has no examples:\n%s", path, text)
		}
		for line := range strings.SplitSeq(description, "\n") {
			if len(line) > 80 {
				t.Errorf("%v: line is too long: %s", path, line)
			}
		}
		for _, flag := range node.Flags {
			if flag.Default != "" && !strings.Contains(strings.Join(strings.Fields(text), " "), "Default: "+flag.Default+".") {
				t.Errorf("%v: the default of --%s is missing:\n%s", path, flag.Name, text)
			}
		}
	})
}

// CheckConventions checks the flags and commands that both programs share with other tools.
func CheckConventions(t *testing.T, program string, run Runner) {
	t.Helper()
	const exitUsage = 2
	versionJSON := "{\n  \"version\": \"dev\"\n}\n"
	for _, tc := range []struct {
		line                   string
		code                   int
		wantStdout, wantStderr string // wantStdout is the entire output
	}{
		{"--version", 0, program + " dev\n", ""},
		{"-V", 0, program + " dev\n", ""},
		{"status --version", 0, program + " dev\n", ""},
		{"--version --json", 0, versionJSON, ""},
		{"--output json --version", 0, versionJSON, ""},
		{"version --json", 0, versionJSON, ""},
		{"", exitUsage, "", "Usage: " + program + " COMMAND"},
		{"help frobnicate", exitUsage, "", `unknown command "frobnicate"`},
		{"status --frobnicate", exitUsage, "", `hint: run "` + program + ` help status"`},
	} {
		code, stdout, stderr := run(t, strings.Fields(tc.line)...)
		if code != tc.code || stdout != tc.wantStdout || !strings.Contains(stderr, tc.wantStderr) {
			t.Errorf("%s %s: exit code %d, %q, %q", program, tc.line, code, stdout, stderr)
		}
	}
}

// CheckReference fails the test if the program's command reference is stale. If update is true, it
// writes the page first. The test must run in the program's directory.
func CheckReference(t *testing.T, app *kong.Application, info clidoc.ManPageInfo, introduction string, update bool) {
	t.Helper()
	const (
		dir           = "../../docs/reference"
		updateCommand = "go test ./cmd/omen ./cmd/omen-agent -run TestReference -update"
	)
	page := "# " + app.Name + " command reference\n\n<!-- Generated from the program's help. To update it, run: " + updateCommand + " -->\n\n" +
		introduction + " See also [the exit codes](errors.md#exit-codes-of-" + app.Name + ").\n" + clidoc.Markdown(app, info)
	file := dir + "/commands-" + app.Name + ".md"
	if update {
		must.OK(t, os.MkdirAll(dir, 0o755))
		must.OK(t, os.WriteFile(file, []byte(page), 0o644))
	}
	if diff := cmp.Diff(string(must.Get(os.ReadFile(file))(t)), page); diff != "" {
		t.Errorf("%s is stale (-file +generated):\n%s\nTo update it, run: %s", file, diff, updateCommand)
	}
}

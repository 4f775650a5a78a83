// SPDX-License-Identifier: Apache-2.0

package clidoctest

import (
	"embed"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/clidoc"
)

// A CompletionCase is a partial command line and the expected completions of its last word. The
// shell must offer everything in Want, and must not offer Unwanted.
type CompletionCase struct {
	Line     string
	Want     []string
	Unwanted string
}

// CheckCompletions tests the completion scripts of app in bash, zsh and fish. Each shell must pass
// the given cases, and must offer every visible command and flag.
func CheckCompletions(t *testing.T, app *kong.Application, cases []CompletionCase) {
	t.Helper()
	ForEachShell(t, func(t *testing.T, shell string) {
		var lines []string
		for _, tc := range cases {
			lines = append(lines, tc.Line)
		}
		walkCommands(app.Node, []string{app.Name}, func(_ *kong.Node, path []string) {
			lines = append(lines, strings.Join(path, " ")+" ", strings.Join(path, " ")+" --")
		})
		completions := Complete(t, shell, app, lines)
		for _, tc := range cases {
			tc.check(t, completions[tc.Line])
		}
		walkCommands(app.Node, []string{app.Name}, func(node *kong.Node, path []string) {
			checkCommandCompletions(t, completions, node, strings.Join(path, " ")+" ")
		})
	})
}

// ForEachShell runs a subtest for bash, zsh and fish.
func ForEachShell(t *testing.T, test func(t *testing.T, shell string)) {
	t.Helper()
	testenv.Require(t, testenv.Program("zsh"), testenv.Program("fish"))
	for shell := range shellCommands {
		t.Run(shell, func(t *testing.T) { test(t, shell) })
	}
}

func (c CompletionCase) check(t *testing.T, got []string) {
	t.Helper()
	for _, want := range c.Want {
		if !slices.Contains(got, want) {
			t.Errorf("%q: %s is not offered: %v", c.Line, want, got)
		}
	}
	if slices.Contains(got, c.Unwanted) {
		t.Errorf("%q: %s is offered", c.Line, c.Unwanted)
	}
}

// checkCommandCompletions checks that the shell offered all visible flags and subcommands of node
// after line, and no hidden subcommand.
func checkCommandCompletions(t *testing.T, completions map[string][]string, node *kong.Node, line string) {
	t.Helper()
	for _, flag := range node.Flags {
		if !flag.Hidden && !slices.Contains(completions[line+"--"], "--"+flag.Name) {
			t.Errorf("%q: --%s is not offered: %v", line, flag.Name, completions[line+"--"])
		}
	}
	for _, child := range node.Children {
		if child.Hidden == slices.Contains(completions[line], child.Name) {
			t.Errorf("%q: %s: hidden %v, offered %v", line, child.Name, child.Hidden, completions[line])
		}
	}
}

// driverScripts holds a driver script for each shell. A driver takes a completion file and the
// program's name as arguments, and reads command lines from stdin. For each line, it prints the
// completions followed by a line that contains only "=".
//
//go:embed complete.*sh
var driverScripts embed.FS

// shellCommands maps each shell to the command that runs its driver script. The bash driver calls
// the completion function with the words split as readline splits them. The zsh driver uses a
// pseudo-terminal, and the fish driver uses a built-in command.
var shellCommands = map[string][]string{
	"bash": {"bash", "--norc"},
	"zsh":  {"zsh", "-f"},
	"fish": {"fish", "--no-config"},
}

// Complete returns the completions that shell offers for the last word of each line, keyed by line.
func Complete(t *testing.T, shell string, app *kong.Application, lines []string) map[string][]string {
	t.Helper()
	script, err := driverScripts.ReadFile("complete." + shell)
	must.OK(t, err)
	args := append(slices.Clone(shellCommands[shell]), writeTempFile(t, "script", string(script)), writeTempFile(t, "_"+app.Name, clidoc.Completion(shell, app)), app.Name)
	command := exec.CommandContext(t.Context(), args[0], args[1:]...)
	command.Env = append(os.Environ(), "HOME="+t.TempDir(), "LC_ALL=C.UTF-8", "TERM=dumb")
	command.Dir = t.TempDir()
	command.Stdin = strings.NewReader(strings.Join(lines, "\n") + "\n")
	out, err := command.CombinedOutput()
	if err != nil || strings.Count(string(out), "\n=\n") != len(lines) {
		t.Fatalf("%s: %v\n%s", shell, err, out)
	}
	completions := map[string][]string{}
	for i, block := range strings.Split(string(out), "\n=\n")[:len(lines)] {
		for line := range strings.Lines(block) {
			if fields := strings.Fields(line); len(fields) > 0 {
				completions[lines[i]] = append(completions[lines[i]], strings.TrimSuffix(fields[0], "="))
			}
		}
	}
	return completions
}

// writeTempFile writes content to a new temporary directory and returns the file's path. The caller
// chooses the name, because zsh finds completion functions by file name.
func writeTempFile(t *testing.T, name, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	must.OK(t, os.WriteFile(file, []byte(content), 0o600))
	return file
}

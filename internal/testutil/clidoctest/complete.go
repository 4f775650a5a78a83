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
	"funlab.casa/omen/internal/util/clidoc"
)

// Typed is the beginning of a command line, with some of what a shell must offer for the
// last word, and something that it must not.
type Typed struct {
	Line  string
	Want  []string
	Never string
}

// Completions has each shell complete what a person begins to type, and every command and
// flag of the program.
func Completions(t *testing.T, app *kong.Application, cases []Typed) {
	t.Helper()
	for shell := range shellCommands {
		t.Run(shell, func(t *testing.T) {
			var lines []string
			for _, tc := range cases {
				lines = append(lines, tc.Line)
			}
			walkCommands(app.Node, []string{app.Name}, func(_ *kong.Node, path []string) {
				lines = append(lines, strings.Join(path, " ")+" ", strings.Join(path, " ")+" --")
			})
			completions := Offered(t, shell, app, lines)
			for _, tc := range cases {
				tc.check(t, completions[tc.Line])
			}
			walkCommands(app.Node, []string{app.Name}, func(node *kong.Node, path []string) {
				checkCommandCompletions(t, completions, node, strings.Join(path, " ")+" ")
			})
		})
	}
}

func (c Typed) check(t *testing.T, got []string) {
	t.Helper()
	for _, want := range c.Want {
		if !slices.Contains(got, want) {
			t.Errorf("%q: %s is not offered: %v", c.Line, want, got)
		}
	}
	if slices.Contains(got, c.Never) {
		t.Errorf("%q: %s is offered", c.Line, c.Never)
	}
}

// checkCommandCompletions looks whether everything below a command is offered behind it.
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

// scripts get the file of a completion and the program's name, and lines on their input;
// for each they print what is offered, then a line with "=".
//
//go:embed complete.*sh
var scripts embed.FS

// shellCommands are asked as they can be: bash by its function, with the words as readline cuts
// them; zsh by a terminal; fish by a command of its own.
var shellCommands = map[string][]string{
	"bash": {"bash", "--norc"},
	"zsh":  {"zsh", "-f"},
	"fish": {"fish", "--no-config"},
}

// Offered is what a shell offers for the last word of each line.
func Offered(t *testing.T, shell string, app *kong.Application, lines []string) map[string][]string {
	t.Helper()
	script, err := scripts.ReadFile("complete." + shell)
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

// writeTempFile is a text as a file; zsh wants a completion to have a certain name.
func writeTempFile(t *testing.T, name, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	must.OK(t, os.WriteFile(file, []byte(content), 0o600))
	return file
}

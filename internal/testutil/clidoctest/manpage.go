// SPDX-License-Identifier: Apache-2.0

package clidoctest

import (
	"bytes"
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

// CheckManPage checks that page mentions every visible command, flag and example of app, and that
// mandoc and man report no warnings for it. It returns page with its hyphens unescaped.
func CheckManPage(t *testing.T, app *kong.Application, page string) string {
	t.Helper()
	testenv.Require(t, testenv.Program("mandoc"), testenv.Program("man"))
	unescaped := strings.ReplaceAll(page, `\-`, "-")
	walkCommands(app.Node, nil, func(node *kong.Node, path []string) {
		if len(path) > 0 && !strings.Contains(unescaped, "\n.SS "+strings.Join(path, " ")+"\n") {
			t.Errorf("command %v is not in the page", path)
		}
		for _, example := range clidoc.Examples(app.Name, node) {
			if !strings.Contains(unescaped, "# "+strings.ReplaceAll(example.Purpose, "'", `\(aq`)+"\n") {
				t.Errorf("example %q of %v is not in the page", example.Purpose, path)
			}
		}
		for _, flag := range node.Flags {
			if !flag.Hidden && !strings.Contains(unescaped, `\fB--`+flag.Name+`\fR`) {
				t.Errorf("flag --%s of %v is not in the page", flag.Name, path)
			}
		}
	})
	file := filepath.Join(t.TempDir(), app.Name+".1")
	must.OK(t, os.WriteFile(file, []byte(page), 0o600))
	runLinter(t, "mandoc", "-T", "lint", "-W", "style", file)
	runLinter(t, "man", "--warnings", "-E", "UTF-8", "-l", "-Tutf8", "-Z", file)
	return unescaped
}

// runLinter runs mandoc or man and fails the test if it prints a warning. The stdout of man is
// ignored, because it contains the rendered page.
func runLinter(t *testing.T, name string, args ...string) {
	t.Helper()
	var warnings bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "MANROFFSEQ=", "MANWIDTH=80")
	cmd.Stderr = &warnings
	out, err := cmd.Output()
	if name == "mandoc" {
		warnings.Write(out)
	}
	if err != nil || warnings.Len() > 0 {
		t.Errorf("%s: %v\n%s", name, err, warnings.String())
	}
}

// walkCommands calls visit for node and all visible commands below it. The path holds the command
// names that lead to the visited node.
func walkCommands(node *kong.Node, path []string, visit func(node *kong.Node, path []string)) {
	visit(node, path)
	for _, child := range node.Children {
		if !child.Hidden {
			walkCommands(child, append(slices.Clone(path), child.Name), visit)
		}
	}
}

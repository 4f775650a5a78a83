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
)

// Page wants every command and flag of a program to be in its page, and two programs that
// read such pages to find nothing wrong with it. It returns the page with plain hyphens.
func Page(t *testing.T, app *kong.Application, page string) string {
	t.Helper()
	plain := strings.ReplaceAll(page, `\-`, "-")
	walk(app.Node, nil, func(node *kong.Node, path []string) {
		if len(path) > 0 && !strings.Contains(plain, "\n.SS "+strings.Join(path, " ")+"\n") {
			t.Errorf("command %v is not in the page", path)
		}
		for _, flag := range node.Flags {
			if !flag.Hidden && !strings.Contains(plain, `\fB--`+flag.Name+`\fR`) {
				t.Errorf("flag --%s of %v is not in the page", flag.Name, path)
			}
		}
	})
	file := filepath.Join(t.TempDir(), app.Name+".1")
	must.OK(t, os.WriteFile(file, []byte(page), 0o600))
	judged(t, "mandoc", "-T", "lint", "-W", "style", file)
	judged(t, "man", "--warnings", "-E", "UTF-8", "-l", "-Tutf8", "-Z", file)
	return plain
}

// judged wants a program to say nothing of a page; what man shows on standard output is
// the page.
func judged(t *testing.T, name string, args ...string) {
	t.Helper()
	var said bytes.Buffer
	judge := exec.CommandContext(t.Context(), name, args...)
	judge.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "MANROFFSEQ=", "MANWIDTH=80")
	judge.Stderr = &said
	out, err := judge.Output()
	if name == "mandoc" {
		said.Write(out)
	}
	if err != nil || said.Len() > 0 {
		t.Errorf("%s: %v\n%s", name, err, said.String())
	}
}

// walk visits every command that people see, with the words that lead to it.
func walk(node *kong.Node, path []string, visit func(node *kong.Node, path []string)) {
	visit(node, path)
	for _, child := range node.Children {
		if !child.Hidden {
			walk(child, append(slices.Clone(path), child.Name), visit)
		}
	}
}

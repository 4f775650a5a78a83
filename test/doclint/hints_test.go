// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// parseGoFiles parses the Go files below dirs for which include returns true. The result is keyed
// by the path relative to the repository root.
func parseGoFiles(t *testing.T, include func(path string) bool, dirs ...string) map[string]*ast.File {
	t.Helper()
	files := map[string]*ast.File{}
	for _, dir := range dirs {
		err := filepath.WalkDir(filepath.Join(repoRoot, dir), func(path string, _ fs.DirEntry, err error) error {
			if name := strings.TrimPrefix(path, repoRoot+"/"); err == nil && strings.HasSuffix(name, ".go") && include(name) {
				files[name], err = parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			}
			return err
		})
		must.OK(t, err)
	}
	return files
}

func isProductFile(path string) bool {
	return !strings.HasSuffix(path, "_test.go") && !strings.HasPrefix(path, "internal/testutil/")
}

// stringLiteral returns the value of a string literal, or "" for any other node.
func stringLiteral(n ast.Node) string {
	if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
		text, _ := strconv.Unquote(lit.Value) // the parser has already validated the literal
		return text
	}
	return ""
}

// stringLiterals returns the values of all non-empty string literals below node.
func stringLiterals(node ast.Node) (texts []string) {
	for n := range ast.Preorder(node) {
		if text := stringLiteral(n); text != "" {
			texts = append(texts, text)
		}
	}
	return texts
}

// Users have no source tree, so a message names a document only as a section of the installed manual.
func TestMessagesDoNotReferToSourceTree(t *testing.T) {
	checked := 0
	for path, file := range parseGoFiles(t, isProductFile, "cmd", "internal", "install", "issuer", "attest") {
		for _, text := range stringLiterals(file) {
			checked++
			references := len(mdtest.FindReferences(text))
			if strings.Count(text, "docs/") > references || strings.Count(text, ".md")-strings.Count(text, ".md5") > references {
				t.Errorf("%s: %q", path, text)
			}
		}
	}
	if checked < 1000 {
		t.Errorf("only %d string literals were checked", checked)
	}
}

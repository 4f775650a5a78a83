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
)

// parseGoFiles parses the wanted files below these folders. The key is the path from the root.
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
		if err != nil {
			t.Fatal(err)
		}
	}
	return files
}

func isProduct(path string) bool {
	return !strings.HasSuffix(path, "_test.go") && !strings.HasPrefix(path, "internal/testutil/")
}

// stringLiteral returns the text of a string literal, and "" for any other node.
func stringLiteral(n ast.Node) string {
	if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
		text, _ := strconv.Unquote(lit.Value) // the parser has accepted it
		return text
	}
	return ""
}

// stringLiterals returns all texts below a node.
func stringLiterals(node ast.Node) (texts []string) {
	for n := range ast.Preorder(node) {
		if text := stringLiteral(n); text != "" {
			texts = append(texts, text)
		}
	}
	return texts
}

// TestMessagesDoNotReferToMarkdownDocs: what a program says is enough, or names a manual page: these pages
// are not on the hosts.
func TestMessagesDoNotReferToMarkdownDocs(t *testing.T) {
	checked := 0
	for path, file := range parseGoFiles(t, isProduct, "cmd", "internal", "install", "issuer", "attest") {
		for _, text := range stringLiterals(file) {
			if checked++; strings.Contains(text, "docs/") || strings.Contains(text, ".md") {
				t.Errorf("%s: %q", path, text)
			}
		}
	}
	if checked < 1000 {
		t.Errorf("only %d texts were looked at", checked)
	}
}

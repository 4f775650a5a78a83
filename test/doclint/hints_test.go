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

// goFiles parses the wanted files below these folders. The key is the path from the root.
func goFiles(t *testing.T, wanted func(path string) bool, folders ...string) map[string]*ast.File {
	t.Helper()
	files := map[string]*ast.File{}
	for _, folder := range folders {
		err := filepath.WalkDir(filepath.Join(root, folder), func(path string, _ fs.DirEntry, err error) error {
			if name := strings.TrimPrefix(path, root+"/"); err == nil && strings.HasSuffix(name, ".go") && wanted(name) {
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

// literal returns the text of a string literal, and "" for any other node.
func literal(n ast.Node) string {
	if lit, is := n.(*ast.BasicLit); is && lit.Kind == token.STRING {
		text, _ := strconv.Unquote(lit.Value) // the parser has accepted it
		return text
	}
	return ""
}

// literals returns all texts below a node.
func literals(node ast.Node) (texts []string) {
	for n := range ast.Preorder(node) {
		if text := literal(n); text != "" {
			texts = append(texts, text)
		}
	}
	return texts
}

// TestHintsNeedNoPage: what a program says is enough, or names a manual page: these pages
// are not on the hosts.
func TestHintsNeedNoPage(t *testing.T) {
	texts := 0
	for path, file := range goFiles(t, isProduct, "cmd", "internal", "install", "issuer", "attest") {
		for _, text := range literals(file) {
			if texts++; strings.Contains(text, "docs/") || strings.Contains(text, ".md") {
				t.Errorf("%s: %q", path, text)
			}
		}
	}
	if texts < 1000 {
		t.Errorf("only %d texts were looked at", texts)
	}
}

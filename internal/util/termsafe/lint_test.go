// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// unfinishedCommandPattern matches a string that ends in the middle of a shell command. Anything appended to
// such a string becomes part of an argument.
var unfinishedCommandPattern = regexp.MustCompile(`(?:^|[ ($])(?:bao (?:read|write|patch|delete|list|token|auth|operator)|` +
	`omen (?:join-command|approve|host|quarantine|enable|replace-tpm|remove|unban|baseline)|omen-agent [a-z]+ --|ssh -|mount -|sudo|` +
	`systemctl|journalctl|keylime_tenant|useradd|fuser|namei|chattr|chown|chmod|mkdir|rm|mv|ln|cp)(?: [^ :;,"]+)* [^ :;,"]*$`)

// TestProductCodeEscapesPrintedValues is a lint check of the product's source code. Packages in cmd
// must print with this package's Fprintf instead of fmt's. Variables must be inserted into
// suggested shell commands with Command, which quotes them. Only constants may be concatenated
// directly.
func TestProductCodeEscapesPrintedValues(t *testing.T) {
	files, constants := parseProductSources(t)
	for name, file := range files {
		position := func(pos token.Pos) string { return name + ": " + strconv.Itoa(int(pos-file.FileStart)) }
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BinaryExpr:
				left := n.X
				if inner, ok := left.(*ast.BinaryExpr); ok {
					left = inner.Y
				}
				if text, ok := stringLiteral(left); ok && unfinishedCommandPattern.MatchString(text) && !isConstant(n.Y, constants) {
					t.Errorf("%s: %q + %s", position(n.Pos()), text, qualifiedName(n.Y))
				}
			case *ast.CallExpr:
				if callee := qualifiedName(n.Fun); strings.HasPrefix(callee, "fmt.Fprint") && strings.Contains(name, "/cmd/") {
					t.Errorf("%s: %s: use termsafe.Fprintf, which sanitizes untrusted values", position(n.Pos()), callee)
				}
				for _, argument := range n.Args {
					text, ok := stringLiteral(argument)
					for _, pos := range regexp.MustCompile(`%(?:\[\d\])?[sqvd]`).FindAllStringIndex(text, -1) {
						if ok && unfinishedCommandPattern.MatchString(text[:pos[0]]) {
							t.Errorf("%s: %q", position(n.Pos()), text)
						}
					}
				}
			}
			return true
		})
	}
}

// parseProductSources parses the product's non-test Go files. It returns the files, keyed by path,
// and the names of all constants that they declare.
func parseProductSources(t *testing.T) (files map[string]*ast.File, constants []string) {
	t.Helper()
	files = map[string]*ast.File{}
	for _, dir := range []string{"attest", "cmd", "install", "internal", "issuer"} {
		err := filepath.WalkDir("../../../"+dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || strings.Contains(path, "/internal/testutil/") || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			files[path] = file
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			if d, ok := n.(*ast.GenDecl); ok && d.Tok == token.CONST {
				for _, spec := range d.Specs {
					for _, name := range spec.(*ast.ValueSpec).Names {
						constants = append(constants, name.Name, file.Name.Name+"."+name.Name)
					}
				}
			}
			return true
		})
	}
	return files, constants
}

func isConstant(e ast.Expr, constants []string) bool {
	_, literal := stringLiteral(e)
	return literal || slices.Contains(constants, qualifiedName(e))
}

func stringLiteral(e ast.Expr) (string, bool) {
	literal, ok := e.(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return "", false
	}
	text, err := strconv.Unquote(literal.Value)
	return text, err == nil
}

// qualifiedName returns the source text of an identifier or selector expression, such as
// "pkg.Name".
func qualifiedName(e ast.Expr) string {
	if s, ok := e.(*ast.SelectorExpr); ok {
		return qualifiedName(s.X) + "." + s.Sel.Name
	}
	if name, ok := e.(*ast.Ident); ok {
		return name.Name
	}
	return "…"
}

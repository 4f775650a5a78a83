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

// joined is a command whose next word is put behind a text.
var joined = regexp.MustCompile(`(?:^|[ ($])(?:bao (?:read|write|patch|delete|list|token|auth|operator)|` +
	`omen (?:join-line|approve|host|quarantine|enable|replace|remove|release|baseline)|omen-agent [a-z]+ --|ssh -|mount -|sudo|` +
	`systemctl|journalctl|keylime_tenant|useradd|fuser|namei|chattr|chown|chmod|mkdir|rm|mv|ln|cp)(?: [^ :;,"]+)* [^ :;,"]*$`)

// TestTextStaysText: the programs print values as lines, and whatever becomes a word of a command to be typed goes through
// Command, which quotes it. Only constants may be joined by +.
func TestTextStaysText(t *testing.T) {
	files, constants := sources(t)
	for name, file := range files {
		where := func(at token.Pos) string { return name + ": " + strconv.Itoa(int(at-file.FileStart)) }
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BinaryExpr:
				left := n.X
				if both, is := left.(*ast.BinaryExpr); is {
					left = both.Y
				}
				if text, is := textOf(left); is && joined.MatchString(text) && !isConstant(n.Y, constants) {
					t.Errorf("%s: %q + %s", where(n.Pos()), text, nameOf(n.Y))
				}
			case *ast.CallExpr:
				if called := nameOf(n.Fun); strings.HasPrefix(called, "fmt.Fprint") && strings.Contains(name, "/cmd/") {
					t.Errorf("%s: %s: values of others are printed by Fprintf of this package", where(n.Pos()), called)
				}
				for _, argument := range n.Args {
					text, is := textOf(argument)
					for _, at := range regexp.MustCompile(`%(?:\[\d\])?[sqvd]`).FindAllStringIndex(text, -1) {
						if is && joined.MatchString(text[:at[0]]) {
							t.Errorf("%s: %q", where(n.Pos()), text)
						}
					}
				}
			}
			return true
		})
	}
}

// sources are the files of the programs, and the names of all constants.
func sources(t *testing.T) (files map[string]*ast.File, constants []string) {
	t.Helper()
	files = map[string]*ast.File{}
	for _, folder := range []string{"attest", "cmd", "install", "internal", "issuer"} {
		err := filepath.WalkDir("../../../"+folder, func(path string, _ fs.DirEntry, err error) error {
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
			if d, is := n.(*ast.GenDecl); is && d.Tok == token.CONST {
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
	_, literal := textOf(e)
	return literal || slices.Contains(constants, nameOf(e))
}

func textOf(e ast.Expr) (string, bool) {
	literal, is := e.(*ast.BasicLit)
	if !is || literal.Kind != token.STRING {
		return "", false
	}
	text, err := strconv.Unquote(literal.Value)
	return text, err == nil
}

// nameOf is how a value is called where it is used; a constant, with its package.
func nameOf(e ast.Expr) string {
	if s, is := e.(*ast.SelectorExpr); is {
		return nameOf(s.X) + "." + s.Sel.Name
	}
	if name, is := e.(*ast.Ident); is {
		return name.Name
	}
	return "…"
}

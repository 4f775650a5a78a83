// SPDX-License-Identifier: Apache-2.0

package imports

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// errors.Join and cmp.Or evaluate all their arguments, so a call in a later argument runs even if
// an earlier call has failed.
func TestNoFallibleCallsInErrorsJoin(t *testing.T) {
	testenv.Slow(t)
	built := builtPackages(t)
	fset := token.NewFileSet()
	exports := exportImporter(fset, built)
	checked := 0
	for _, p := range built {
		if !strings.HasPrefix(p.ImportPath, module) {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			files = append(files, parseFile(t, fset, filepath.Join(p.Dir, name), nil))
		}
		for _, step := range fallibleCallsInArguments(t, fset, exports, files) {
			t.Errorf("%s: %s runs even if an earlier argument is an error; make it a statement", fset.Position(step.Pos()), types.ExprString(step.Fun))
		}
		checked++
	}
	if checked < 50 {
		t.Errorf("only %d packages were checked", checked)
	}

	const example = `package example
import ("cmp"; "errors"; "fmt"; "os")
func f(file *os.File, err error) {
	_ = errors.Join(os.Rename("a", "b"), os.Remove("a"))
	_ = cmp.Or(err, fmt.Errorf("%w", file.Sync()))
	_ = errors.Join(err, file.Close(), errors.New("allowed"))
	_ = cmp.Or("not errors", os.Getenv("HOME"))
}`
	var found []string
	for _, step := range fallibleCallsInArguments(t, fset, exports, []*ast.File{parseFile(t, fset, "example.go", example)}) {
		found = append(found, types.ExprString(step.Fun))
	}
	if want := []string{"os.Remove", "file.Sync"}; !slices.Equal(found, want) {
		t.Errorf("the example has the fallible calls %q, want %q", found, want)
	}
}

// fallibleCallsInArguments searches the arguments of errors.Join and cmp.Or, except the first, for
// calls that return an error. It ignores Close, which must run in any case, and calls that only
// build an error.
func fallibleCallsInArguments(t *testing.T, fset *token.FileSet, exports types.Importer, files []*ast.File) (steps []*ast.CallExpr) {
	t.Helper()
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
	if _, err := (&types.Config{Importer: exports}).Check(files[0].Name.Name, fset, files, info); err != nil {
		t.Fatal(err)
	}
	fallibleCalls := func(node ast.Node) (calls []*ast.CallExpr) {
		for n := range ast.Preorder(node) {
			if call, ok := n.(*ast.CallExpr); ok && types.Identical(info.TypeOf(call), types.Universe.Lookup("error").Type()) {
				calls = append(calls, call)
			}
		}
		return calls
	}
	harmless := func(call *ast.CallExpr) bool {
		name := types.ExprString(call.Fun)
		return strings.HasSuffix(name, ".Close") || slices.Contains([]string{"errors.New", "fmt.Errorf", "ctx.Err", "context.Cause"}, name)
	}
	for _, file := range files {
		for _, call := range fallibleCalls(file) {
			if name := types.ExprString(call.Fun); name != "errors.Join" && name != "cmp.Or" {
				continue
			}
			for _, later := range call.Args[1:] {
				steps = append(steps, slices.DeleteFunc(fallibleCalls(later), harmless)...)
			}
		}
	}
	return steps
}

type builtPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// builtPackages lists the three programs and all their dependencies, with the paths of the
// compiler's export data.
func builtPackages(t *testing.T) (all []builtPackage) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", "-export", "-json=ImportPath,Dir,Export,GoFiles", module+"cmd/...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p builtPackage
		must.OK(t, decoder.Decode(&p))
		all = append(all, p)
	}
	return all
}

func exportImporter(fset *token.FileSet, built []builtPackage) types.Importer {
	exports := map[string]string{}
	for _, p := range built {
		exports[p.ImportPath] = p.Export
	}
	return importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
}

func parseFile(t *testing.T, fset *token.FileSet, name string, source any) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
	must.OK(t, err)
	return file
}

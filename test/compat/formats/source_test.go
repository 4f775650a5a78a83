// SPDX-License-Identifier: Apache-2.0

package formats

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const module = "funlab.casa/omen/"

// source is the type-checked code of this module that is linked into the programs.
type source struct {
	fset     *token.FileSet
	files    []*ast.File
	info     *types.Info
	packages map[string]*types.Package // keyed by import path
	external types.Importer
}

var loadOnce = sync.OnceValues(load)

func loadSource(t *testing.T) *source {
	t.Helper()
	testenv.Slow(t)
	s, err := loadOnce()
	must.OK(t, err)
	return s
}

type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// listPackages returns the programs and their dependencies, dependencies first.
func listPackages() ([]listedPackage, error) {
	// Use the same settings as "make build", so that the export data comes from the build cache.
	cmd := exec.Command("go", "list", "-trimpath", "-buildvcs=false", "-deps", "-export",
		"-json=ImportPath,Dir,Export,GoFiles", module+"cmd/...")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	var listed []listedPackage
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listedPackage
		if err := decoder.Decode(&p); err != nil {
			return nil, err
		}
		listed = append(listed, p)
	}
	return listed, nil
}

func load() (*source, error) {
	listed, err := listPackages()
	if err != nil {
		return nil, err
	}
	s := &source{
		fset:     token.NewFileSet(),
		packages: map[string]*types.Package{},
		info: &types.Info{
			Types:     map[ast.Expr]types.TypeAndValue{},
			Defs:      map[*ast.Ident]types.Object{},
			Uses:      map[*ast.Ident]types.Object{},
			Instances: map[*ast.Ident]types.Instance{},
		},
	}
	exportFiles := map[string]string{}
	s.external = importer.ForCompiler(s.fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exportFiles[path])
	})
	for _, p := range listed {
		if !strings.HasPrefix(p.ImportPath, module) {
			exportFiles[p.ImportPath] = p.Export
		} else if err := s.check(p); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (s *source) check(p listedPackage) error {
	var files []*ast.File
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(s.fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files = append(files, file)
	}
	config := types.Config{Importer: s}
	checked, err := config.Check(p.ImportPath, s.fset, files, s.info)
	if err != nil {
		return err
	}
	s.packages[p.ImportPath] = checked
	s.files = append(s.files, files...)
	return nil
}

// Import implements types.Importer.
func (s *source) Import(path string) (*types.Package, error) {
	if p, ok := s.packages[path]; ok {
		return p, nil
	}
	return s.external.Import(path)
}

// inspect calls visit for every syntax node.
func (s *source) inspect(visit func(ast.Node)) {
	for _, file := range s.files {
		for node := range ast.Preorder(file) {
			visit(node)
		}
	}
}

func inModule(p *types.Package) bool {
	return p != nil && strings.HasPrefix(p.Path(), module)
}

// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
)

// privatePathPattern matches the import paths of packages that other modules cannot import or have no use
// for.
var privatePathPattern = regexp.MustCompile(`/(internal|test|bench|tools|cmd)(/|$)`)

// loadPublicPackages loads the type information of this module's public packages from the
// compiler's export data.
func loadPublicPackages() (packages []*types.Package, err error) {
	list := exec.Command("go", "list", "-export", "-deps", "-json=ImportPath,Name,Export", "./...")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	exportFiles := map[string]string{}
	public := []string{}
	for d := json.NewDecoder(strings.NewReader(string(out))); d.More(); {
		var p struct{ ImportPath, Name, Export string }
		if err := d.Decode(&p); err != nil {
			return nil, err
		}
		exportFiles[p.ImportPath] = p.Export
		if strings.HasPrefix(p.ImportPath, module) && p.Name != "main" && !privatePathPattern.MatchString(p.ImportPath) {
			public = append(public, p.ImportPath)
		}
	}
	imp := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(exportFiles[path]) })
	for _, path := range public {
		p, err := imp.Import(path)
		if err != nil {
			return nil, err
		}
		packages = append(packages, p)
	}
	return packages, nil
}

// SPDX-License-Identifier: Apache-2.0

// Command record generates Go files that use every name that this module's public packages
// currently export. The files belong to a separate module, and compile only as long as each name
// exists with a compatible type:
//
//	go run ./test/compat/record -out test/compat/elsewhere/names-v0.3
package main

import (
	"bytes"
	"flag"
	"fmt"
	"go/format"
	"go/types"
	"os"
	"path/filepath"
	"strings"
)

const module = "funlab.casa/omen/"

func main() {
	out := flag.String("out", "", "directory for the generated files")
	flag.Parse()
	if err := record(*out); err != nil {
		fmt.Fprintln(os.Stderr, "record: error:", err)
		os.Exit(1)
	}
}

func record(out string) error {
	packages, err := loadPublicPackages()
	if err != nil {
		return err
	}
	for _, p := range packages {
		name := strings.ReplaceAll(strings.TrimPrefix(p.Path(), module), "/", "_") + ".go"
		text, err := generateFile(p)
		if err == nil {
			err = os.WriteFile(filepath.Join(out, name), text, 0o644) //nolint:gosec // source code is world-readable
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// generateFile returns the source of a Go file that uses every exported name of p.
func generateFile(p *types.Package) ([]byte, error) {
	g := &generator{importNames: map[string]string{}}
	for _, name := range p.Scope().Names() {
		if object := p.Scope().Lookup(name); object.Exported() {
			g.use(object)
		}
	}
	var text bytes.Buffer
	fmt.Fprintf(&text, "// SPDX-License-Identifier: Apache-2.0\n\npackage names\n\nimport (\n%s)\n\n%s", g.importSpecs(), g.uses.String())
	formatted, err := format.Source(text.Bytes())
	if err != nil {
		return nil, err
	}
	return format.Source(formatted) // format twice, because the first pass splits lines
}

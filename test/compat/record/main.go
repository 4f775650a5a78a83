// SPDX-License-Identifier: Apache-2.0

// Command record writes Go files, for another module, that use every name which the
// packages of this module export, as it is now. They compile as long as each name is
// there with a type that programs can go on with:
//
//	go run ./test/compat/record -out test/compat/elsewhere/names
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
	out := flag.String("out", "", "folder for the files")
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
			err = os.WriteFile(filepath.Join(out, name), text, 0o644) //nolint:gosec // source
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// generateFile uses all that a package exports.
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
	return format.Source(formatted) // lines that it broke want more
}

// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"os"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/util/safefs"
)

// maxPEMFileSize is the size of the largest certificate bundle that the auth method accepts.
const maxPEMFileSize = 1 << 20

// pemFile is a flag value that holds the content of the named file. The file may be a pipe, or "-"
// for standard input. Unlike kong's filecontent type, pemFile has a size limit.
type pemFile []byte

// Decode implements kong.MapperValue.
func (f *pemFile) Decode(ctx *kong.DecodeContext) error {
	var path string
	if err := ctx.Scan.PopValueInto("file", &path); err != nil {
		return err
	}
	// If the flag is repeated, keep the first value, as kong's filecontent type does.
	if ctx.Value.Set {
		return nil
	}
	file := os.Stdin
	if path != "-" {
		var err error
		file, err = os.Open(kong.ExpandPath(path))
		if err != nil {
			return err
		}
		defer file.Close()
	}
	content, err := safefs.ReadAll(file, maxPEMFileSize)
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	*f = content
	return nil
}

// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// maxPEMFileSize is the size of the largest certificate bundle that the auth method accepts.
const maxPEMFileSize = 1 << 20

// pemFiles is the value of a flag that names a file of certificates, and can be repeated. A file may be a
// pipe, or "-" for standard input. Unlike kong's filecontent type, pemFiles has a size limit.
type pemFiles []pemFile

type pemFile struct {
	path    string
	content []byte
}

// Decode implements kong.MapperValue.
func (f *pemFiles) Decode(ctx *kong.DecodeContext) error {
	var path string
	if err := ctx.Scan.PopValueInto("file", &path); err != nil {
		return err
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
	*f = append(*f, pemFile{path: path, content: content})
	return nil
}

// join returns the certificates of all files as one text, and warns about each empty file. It converts the
// files of a repeated flag to PEM one by one. Otherwise a parser could skip a file in another format as if
// it were a comment.
func (f pemFiles) join(flag string, warnings io.Writer) (string, error) {
	var filled pemFiles
	for _, file := range f {
		if strings.TrimSpace(pemutil.Normalize(file.content)) == "" {
			termsafe.Fprintf(warnings, "warning: %s %s adds no certificate, because the file is empty\n", flag, file.path)
			continue
		}
		filled = append(filled, file)
	}
	if len(f) == 1 && len(filled) == 1 {
		return string(filled[0].content), nil
	}
	var text strings.Builder
	for _, file := range filled {
		certificates, err := pemutil.ParseCertificates(file.content)
		if err != nil {
			return "", fmt.Errorf("read %s %s: %w", flag, file.path, err)
		}
		text.WriteString(x509util.EncodePEM(certificates...))
	}
	return text.String(), nil
}

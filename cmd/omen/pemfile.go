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

// join returns the certificates of all files as plain PEM, and warns about each empty file. It converts the
// files one by one. Otherwise a parser could skip a file in another format as if it were a comment.
func (f pemFiles) join(flag string, warnings io.Writer) (string, error) {
	var joined strings.Builder
	for _, file := range f {
		text := pemutil.Normalize(file.content)
		if strings.TrimSpace(text) == "" {
			termsafe.Fprintf(warnings, "warning: %s %s adds no certificate, because the file is empty\n", flag, file.path)
			continue
		}
		certificates, err := pemutil.ParseCertificates(file.content)
		if err != nil {
			return "", fmt.Errorf("read %s %s: %w", flag, file.path, err)
		}
		if strings.Count(text, "-----END ") > len(certificates) { // the parser took that certificate for a comment
			return "", fmt.Errorf("read %s %s: a certificate lacks its line -----BEGIN CERTIFICATE-----", flag, file.path)
		}
		joined.WriteString(x509util.EncodePEM(certificates...))
	}
	return joined.String(), nil
}

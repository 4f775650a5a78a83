// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A candidate is a certificate found in a collection, or data that should have been a certificate
// but cannot be parsed.
type candidate struct {
	*x509.Certificate        // nil if err is set
	err               error  // parse error, if any
	fingerprint       string // SHA-256 of the DER encoding, in hex
	path              string
	status            status
}

func (c candidate) nameAndKey() string { return c.Subject.String() + string(c.RawSubjectPublicKeyInfo) }

// description returns the certificate's subject, or the parse error.
func (c candidate) description() string {
	if c.err != nil {
		return c.err.Error()
	}
	return c.Subject.String()
}

// readCollection reads every certificate in a directory tree or file. It fails if it finds no
// certificates.
func readCollection(path string) (list []candidate, err error) {
	if path, err = filepath.Abs(path); err != nil {
		return nil, err
	}
	fsys := os.DirFS(filepath.Dir(path))
	err = fs.WalkDir(fsys, filepath.Base(path), func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(fsys, name) // follows a symlink, and fails if its target is not a file
		if err != nil {
			list = append(list, invalidCandidate(name, []byte(name), err))
			return nil
		}
		list = append(list, parseCertificates(name, content)...)
		return nil
	})
	if err == nil && len(list) == 0 {
		err = errors.New("no certificates in " + path)
	}
	return list, err
}

var (
	pemBegin  = regexp.MustCompile(`-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----`)
	notBase64 = regexp.MustCompile(`\\[nr]|[^0-9A-Za-z+/=]`)

	// certificateExtensions lists the extensions of files that are expected to contain
	// certificates.
	certificateExtensions = []string{".cer", ".crt", ".der", ".pem", ".p7b", ".p7c"}
)

// parseCertificates returns the certificates in a file. It accepts DER, and PEM embedded in any
// text, including source code. A corrupt certificate is returned with its error.
func parseCertificates(path string, content []byte) (list []candidate) {
	blocks := pemBegin.Split(string(content), -1)[1:]
	for _, block := range blocks {
		list = append(list, parsePEM(path, block))
	}
	looksLikeDER := bytes.HasPrefix(content, []byte{0x30, 0x82}) || bytes.HasPrefix(content, []byte{0x30, 0x81})
	if len(blocks) == 0 && (looksLikeDER || slices.Contains(certificateExtensions, strings.ToLower(filepath.Ext(path)))) {
		list = append(list, parseDER(path, content))
	}
	return list
}

// parsePEM parses the text that follows a BEGIN line.
func parsePEM(path, block string) candidate {
	encoded, _, ok := strings.Cut(block, "-----END ")
	if !ok {
		return invalidCandidate(path, []byte(block), errors.New("PEM block has no END line"))
	}
	der, err := base64.StdEncoding.DecodeString(notBase64.ReplaceAllString(encoded, ""))
	if err != nil {
		return invalidCandidate(path, []byte(encoded), err)
	}
	return parseDER(path, der)
}

// parseDER parses a certificate. It ignores padding after it, which some of AMD's files have.
func parseDER(path string, der []byte) candidate {
	var first asn1.RawValue
	rest, err := asn1.Unmarshal(der, &first)
	if err == nil && len(bytes.Trim(rest, "\x00\xff\r\n")) == 0 {
		der = first.FullBytes
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		return invalidCandidate(path, der, err)
	}
	return candidate{Certificate: c, fingerprint: sha256Hex(der), path: path}
}

func invalidCandidate(path string, content []byte, err error) candidate {
	return candidate{err: err, fingerprint: sha256Hex(content), path: path}
}

func sha256Hex(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

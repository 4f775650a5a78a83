// SPDX-License-Identifier: Apache-2.0

package fileset

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"software.sslmate.com/src/go-pkcs12"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/bom"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/tss2"
)

// maxPasswordSize is the maximum size of a password file, in bytes.
const maxPasswordSize = 1024

// encodePKCS12 encodes a key and its chain as a PKCS#12 file (RFC 7292). It uses AES-256-CBC with
// PBKDF2, which OpenSSL 3 and Java 12 and later can read. The password only satisfies programs that
// require one, so the file needs the same protection as the key.
func encodePKCS12(root, passwordFile string, key []byte, chain []*x509.Certificate) ([]byte, error) {
	if tss2.Is(key) {
		return nil, errors.New("cannot write a PKCS#12 file for a key that stays in the TPM")
	}
	signer, _, err := keypair.ParseKey(key)
	if err != nil {
		return nil, err
	}
	password, err := readPassword(root, passwordFile)
	if err != nil {
		return nil, err
	}
	salts, err := deriveSalts(key, chain, password)
	if err != nil {
		return nil, err
	}
	content, err := pkcs12.Modern2023.WithRand(salts).Encode(signer, chain[0], chain[1:], password)
	if err != nil {
		// Do not wrap err, which could reveal key material.
		return nil, errors.New("cannot encode the PKCS#12 file")
	}
	return content, nil
}

// deriveSalts returns a deterministic source of salts and IVs for a PKCS#12 file. The same key,
// chain and password therefore produce the same file, and a byte comparison detects changes. The
// entropy comes from the key, and HKDF (RFC 5869) reveals nothing about the key.
func deriveSalts(key []byte, chain []*x509.Certificate, password string) (io.Reader, error) {
	h := sha256.New()
	for _, c := range chain {
		h.Write(c.Raw)
	}
	h.Write([]byte(password))
	salts, err := hkdf.Key(sha256.New, key, h.Sum(nil), "omen PKCS#12 salts", saltBytes)
	return bytes.NewReader(salts), err
}

// saltBytes exceeds the total size of the salts and IVs in a file with one key and one chain.
const saltBytes = 512

// readPassword reads a one-line password. It rejects a file that is accessible to its group or to
// other users. It does not check that root owns the file, because that is checked when agent.toml
// is loaded.
func readPassword(root, name string) (string, error) {
	dir, err := safefs.Open(root, path.Dir(name))
	if err != nil {
		return "", fmt.Errorf("password: %w", err)
	}
	defer dir.Close()
	f, err := dir.Read(path.Base(name), maxPasswordSize)
	if err != nil {
		return "", fmt.Errorf("password: %w", err)
	}
	if f.Mode&0o077 != 0 {
		return "", errhint.Errorf("omen-agent needs a password file that only root can read. A service that reads the password needs its own copy", "password file %s is accessible to users other than its owner", name)
	}
	password := strings.TrimRight(string(bom.Decode(f.Content)), "\r\n")
	if password == "" || strings.Contains(password, "\n") {
		return "", fmt.Errorf("password file %s must contain exactly one line", name)
	}
	return password, nil
}

// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/keylime"
)

// baselineMain implements the "bare" subcommand, which does only the unavoidable work of a renewal
// and prints how long that took. The work is:
//
//   - one TPM quote
//   - a key, a CSR and a chain verification for each certificate
//   - writing and fsyncing the certificate set's files, both in setsDir and in the live directory
func baselineMain(socket, setsDir string) int {
	elapsed, err := timeBaseline(socket, setsDir)
	if err != nil {
		fmt.Fprintln(os.Stderr, "bare:", err)
		return 1
	}
	fmt.Print(elapsed)
	return 0
}

func timeBaseline(socket, setsDir string) (time.Duration, error) {
	files, err := readSet(filepath.Join(setsDir, "current"))
	if err != nil {
		return 0, err
	}
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return 0, err
	}
	defer conn.Close() //nolint:errcheck // the measurement is complete by then
	tpm := transport.FromReadWriter(conn)
	public, err := tpm2.ReadPublic{ObjectHandle: attest.AKHandle}.Execute(tpm)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	if err := quote(tpm, public.Name); err != nil {
		return 0, err
	}
	if err := generateKeysAndVerifyChains(files); err != nil {
		return 0, err
	}
	if err := writeSet(setsDir, files); err != nil {
		return 0, err
	}
	if err := writeSet(keylime.LiveDir, files); err != nil {
		return 0, err
	}
	return time.Since(start), nil
}

func quote(tpm transport.TPM, name tpm2.TPM2BName) error {
	_, err := tpm2.Quote{
		SignHandle:     tpm2.NamedHandle{Handle: attest.AKHandle, Name: name},
		QualifyingData: tpm2.TPM2BData{Buffer: make([]byte, 32)},
		InScheme:       tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
		PCRSelect:      attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}.TPM(),
	}.Execute(tpm)
	return err
}

// setFile is one file of the installed certificate set.
type setFile struct {
	name    string
	content []byte
	info    os.FileInfo
}

func readSet(dir string) ([]setFile, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var files []setFile
	for _, e := range entries {
		content, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		info, err := e.Info()
		if err != nil {
			return nil, err
		}
		files = append(files, setFile{e.Name(), content, info})
	}
	return files, nil
}

func generateKeysAndVerifyChains(files []setFile) error {
	var bundle []byte
	isBundle := func(f setFile) bool { return f.name == "ca.crt" || f.name == "clients-ca.crt" }
	for _, f := range files {
		if isBundle(f) {
			bundle = append(bundle, f.content...)
		}
	}
	for _, f := range files {
		if strings.HasSuffix(f.name, ".crt") && !isBundle(f) {
			if err := generateKeyAndCSR(); err != nil {
				return fmt.Errorf("%s: %w", f.name, err)
			}
			if err := verifyChain(f.content, bundle); err != nil {
				return fmt.Errorf("%s: %w", f.name, err)
			}
		}
	}
	return nil
}

func generateKeyAndCSR() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	_, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: "verifier.keylime.funlab.casa"}, DNSNames: []string{"localhost"},
	}, key)
	return err
}

// verifyChain verifies that leaf chains to a self-signed certificate in bundle.
func verifyChain(leaf, bundle []byte) error {
	certificates, err := parseCertificates(append(slices.Clone(leaf), bundle...))
	if err != nil {
		return err
	}
	roots, intermediates := x509.NewCertPool(), x509.NewCertPool()
	for _, c := range certificates[1:] {
		if bytes.Equal(c.RawSubject, c.RawIssuer) {
			roots.AddCert(c)
		} else {
			intermediates.AddCert(c)
		}
	}
	_, err = certificates[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	return err
}

func parseCertificates(data []byte) (certificates []*x509.Certificate, err error) {
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		certificates = append(certificates, c)
	}
	return certificates, nil
}

// writeSet writes the files to a new directory in setsDir, fsyncs them, and removes the directory
// again.
func writeSet(setsDir string, files []setFile) (err error) {
	dir, err := os.MkdirTemp(setsDir, "bare-*")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	for _, f := range files {
		if err := writeFile(filepath.Join(dir, f.name), f); err != nil {
			return err
		}
	}
	link := filepath.Join(dir, "link")
	if err := os.Symlink(dir, link); err != nil {
		return err
	}
	if err := os.Rename(link, link+"-current"); err != nil {
		return err
	}
	if err := syncDir(dir); err != nil {
		return err
	}
	return syncDir(setsDir)
}

func writeFile(path string, f setFile) (err error) {
	out, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, f.info.Mode().Perm())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	owner := f.info.Sys().(*syscall.Stat_t)
	if err := out.Chown(int(owner.Uid), int(owner.Gid)); err != nil {
		return err
	}
	if _, err := out.Write(f.content); err != nil {
		return err
	}
	return out.Sync()
}

func syncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	syncErr := d.Sync()
	return errors.Join(syncErr, d.Close())
}

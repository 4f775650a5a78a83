// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

const bundleDir = "../../attest/vendors"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newCertificate returns a DER certificate with the given subject and issuer names, signed by a
// throwaway key.
func newCertificate(t *testing.T, subject, issuer pkix.Name, isCA bool) []byte {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: subject, NotAfter: time.Now().Add(time.Hour),
		BasicConstraintsValid: true, IsCA: isCA,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: issuer}, key.Public(), key)
	check(t, err)
	return der
}

func asPEM(der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

// TestCompareClassifiesEveryCertificate checks that every certificate in a collection is either
// built in or reported exactly once, regardless of its format.
func TestCompareClassifiesEveryCertificate(t *testing.T) {
	infineon := func(name string) pkix.Name {
		return pkix.Name{CommonName: name, Organization: []string{"Infineon Technologies AG"}}
	}
	windows := pkix.Name{
		CommonName: "Microsoft TPM Root Certificate Authority 2014", Organization: []string{"Microsoft Corporation"},
		Locality: []string{"Redmond"}, Province: []string{"Washington"}, Country: []string{"US"},
	}
	inText, inSource := newCertificate(t, infineon("in a text"), infineon("root"), true), newCertificate(t, infineon("in source code"), infineon("root"), true)
	bundled, err := os.ReadFile(filepath.Join(bundleDir, "intermediates.pem"))
	check(t, err)
	dir := t.TempDir()
	for name, content := range map[string]string{
		"built-in.pem": string(bundled),
		"der.cer":      string(newCertificate(t, infineon("in DER"), infineon("root"), true)),
		"joined.pem":   strings.TrimSpace(asPEM(inText)) + asPEM(inText),
		"list.h":       `"` + strings.ReplaceAll(asPEM(inSource), "\n", "\\n\"\n\"") + `"`,
		"leaf.cer":     string(newCertificate(t, infineon("of a chip"), infineon("root"), false)),
		"stranger.cer": string(newCertificate(t, pkix.Name{CommonName: "a CA"}, pkix.Name{}, true)),
		"windows.cer":  string(newCertificate(t, pkix.Name{CommonName: "keys of Windows", Organization: windows.Organization}, windows, true)),
		"cut.cer":      string(inText[:100]),
		"two":          string(inText) + string(inSource),
		"padded":       string(newCertificate(t, infineon("padded"), infineon("root"), true)) + "\x00\x00",
		"no-end.txt":   "-----BEGIN CERTIFICATE-----\nMIIB\n",
		"page.crt":     "<html>not found</html>",
		"notes.txt":    "no certificate",
	} {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	target := filepath.Join(t.TempDir(), "target")
	check(t, os.WriteFile(target, newCertificate(t, infineon("behind a symlink"), infineon("root"), true), 0o600))
	check(t, os.Symlink(target, filepath.Join(dir, "symlink")))
	all, err := compare(bundleDir, []string{dir})
	check(t, err)
	var out strings.Builder
	if undecided := report(&out, all); undecided != 10 {
		t.Errorf("%d certificates need a decision, want 10", undecided)
	}
	got := map[string][]status{}
	for _, c := range all {
		if c.status == builtIn {
			continue
		}
		name := filepath.Base(c.path)
		got[name] = append(got[name], c.status)
		if !strings.Contains(out.String(), string(c.status)+": "+c.fingerprint) {
			t.Errorf("%s is not printed", name)
		}
	}
	want := map[string][]status{
		"der.cer": {missing}, "joined.pem": {missing}, "list.h": {missing}, "stranger.cer": {missing}, "symlink": {missing},
		"cut.cer": {unreadable}, "padded": {missing}, "two": {unreadable}, "no-end.txt": {unreadable}, "page.crt": {unreadable},
		"leaf.cer": {notCA}, "windows.cer": {issuerExcluded},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestCompareRejectsEmptyInput(t *testing.T) {
	if _, err := compare(t.TempDir(), nil); err == nil {
		t.Error("compare accepted a directory without a bundle")
	}
	for _, path := range []string{"no such folder", t.TempDir()} {
		if _, err := compare(bundleDir, []string{path}); err == nil {
			t.Errorf("compare accepted %s, which has no certificates", path)
		}
	}
}

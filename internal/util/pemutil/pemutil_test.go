// SPDX-License-Identifier: Apache-2.0

package pemutil

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"unicode/utf16"
)

func newTestCertificate(t testing.TB) (der []byte, text string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return der, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func encodeUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func TestParseCertificates(t *testing.T) {
	der, certPEM := newTestCertificate(t)
	joined := strings.TrimSpace(certPEM) + certPEM
	const key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"
	for name, tc := range map[string]struct {
		text      string
		wantCount int
		wantErr   string
	}{
		"as openssl writes it":        {certPEM, 1, ""},
		"in DER":                      {string(der), 1, ""},
		"joined without a newline":    {joined + joined, 4, ""},
		"BOM and CRLF":                {"\ufeff" + strings.ReplaceAll(certPEM, "\n", "\r\n"), 1, ""},
		"CR line endings":             {strings.ReplaceAll(joined, "\n", "\r"), 2, ""},
		"saved by PowerShell":         {encodeUTF16(binary.LittleEndian, joined), 2, ""},
		"big-endian UTF-16":           {encodeUTF16(binary.BigEndian, certPEM), 1, ""},
		"indented as in YAML":         {"  " + strings.ReplaceAll(certPEM, "\n", " \n    "), 1, ""},
		"with comments":               {" 0 s:CN = x\n" + certPEM + "# and the next\n" + certPEM + "---\n", 2, ""},
		"JSON string":                 {`"` + strings.ReplaceAll(joined, "\n", `\n`) + `"`, 2, ""},
		"newlines replaced by spaces": {strings.ReplaceAll(joined, "\n", " "), 2, ""},
		"on one line":                 {strings.ReplaceAll(joined, "\n", ""), 2, ""},
		"empty":                       {"", 0, "contains no certificate"},
		"not PEM":                     {"hello\n", 0, "contains no certificate"},
		"includes a private key":      {certPEM + key, 0, fmt.Sprintf(`line %d: block 2 is a "PRIVATE KEY"`, 1+strings.Count(certPEM, "\n"))},
		"last block truncated":        {joined[:len(joined)-40], 0, "block 2 has no line -----END CERTIFICATE-----"},
		"first block truncated":       {certPEM[:len(certPEM)/2] + "\n" + certPEM, 0, "line 1: block 1 has no line"},
		"a line that is not base64":   {strings.Replace(certPEM, "\nMI", "\n?I", 1), 0, "line 1: block 1 is damaged"},
		"an empty block":              {"-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n", 0, "certificate 1"},
	} {
		got, err := ParseCertificates([]byte(tc.text))
		if len(got) != tc.wantCount || (err == nil) != (tc.wantErr == "") || err != nil && !strings.Contains(err.Error(), tc.wantErr) {
			t.Errorf("%s: %d certificates, %v", name, len(got), err)
		}
	}
}

// FuzzDecodeCertificates checks that no block is skipped: on success, there is one result for each
// BEGIN line.
func FuzzDecodeCertificates(f *testing.F) {
	_, certPEM := newTestCertificate(f)
	f.Add([]byte(certPEM + certPEM))
	f.Add([]byte("\xff\xfe-\x00"))
	// In these inputs, two markers share dashes.
	f.Add([]byte("-----BEGIN CERTIFICATE-----END CERTIFICATE-----"))
	f.Add([]byte("-----BEGIN CERTIFICATE-----BEGIN -----END CERTIFICATE-----"))
	f.Add([]byte("-----BEGIN CERTIFICATE-----BEGIN xxxxxxx-----END CERTIFICATE-----")) // the body is valid base64
	f.Add([]byte(strings.TrimSpace(certPEM) + certPEM[1:]))
	f.Add([]byte(strings.TrimSpace(certPEM) + certPEM[len(dashes):]))
	f.Fuzz(func(t *testing.T, text []byte) {
		blocks, err := DecodeCertificates(text)
		if err != nil || len(blocks) == 1 && bytes.Equal(blocks[0], text) {
			return
		}
		if want := strings.Count(Normalize(text), beginPrefix); want != len(blocks) {
			t.Errorf("%d blocks begin, %d are found", want, len(blocks))
		}
	})
}

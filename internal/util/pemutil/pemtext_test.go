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

func certificate(t testing.TB) (der []byte, text string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	if der, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key); err != nil {
		t.Fatal(err)
	}
	return der, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func wide(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func TestCertificates(t *testing.T) {
	der, one := certificate(t)
	joined := strings.TrimSpace(one) + one
	const key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"
	for name, row := range map[string]struct {
		text  string
		count int
		says  string
	}{
		"as openssl writes it":      {one, 1, ""},
		"in DER":                    {string(der), 1, ""},
		"joined without a newline":  {joined + joined, 4, ""},
		"with the mark of Windows":  {"\ufeff" + strings.ReplaceAll(one, "\n", "\r\n"), 1, ""},
		"line ends of an old Mac":   {strings.ReplaceAll(joined, "\n", "\r"), 2, ""},
		"saved by PowerShell":       {wide(binary.LittleEndian, joined), 2, ""},
		"in UTF-16, the other way":  {wide(binary.BigEndian, one), 1, ""},
		"indented, as out of YAML":  {"  " + strings.ReplaceAll(one, "\n", " \n    "), 1, ""},
		"with remarks":              {" 0 s:CN = x\n" + one + "# and the next\n" + one + "---\n", 2, ""},
		"as JSON has it":            {`"` + strings.ReplaceAll(joined, "\n", `\n`) + `"`, 2, ""},
		"out of a variable":         {strings.ReplaceAll(joined, "\n", " "), 2, ""},
		"on one line":               {strings.ReplaceAll(joined, "\n", ""), 2, ""},
		"nothing":                   {"", 0, "contains no certificate"},
		"another text":              {"hello\n", 0, "contains no certificate"},
		"the key too":               {one + key, 0, fmt.Sprintf(`line %d: block 2 is a "PRIVATE KEY"`, 1+strings.Count(one, "\n"))},
		"cut short":                 {joined[:len(joined)-40], 0, "block 2 has no line -----END CERTIFICATE-----"},
		"the first cut short":       {one[:len(one)/2] + "\n" + one, 0, "line 1: block 1 has no line"},
		"a line that is not base64": {strings.Replace(one, "\nMI", "\n?I", 1), 0, "line 1: block 1 is damaged"},
		"an empty block":            {"-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n", 0, "certificate 1"},
	} {
		found, err := Certificates([]byte(row.text))
		if len(found) != row.count || (err == nil) != (row.says == "") || err != nil && !strings.Contains(err.Error(), row.says) {
			t.Errorf("%s: %d certificates, %v", name, len(found), err)
		}
	}
}

// FuzzBlocks: what is found stands in the text, as often as a block begins there.
func FuzzBlocks(f *testing.F) {
	_, one := certificate(f)
	f.Add([]byte(one + one))
	f.Add([]byte("\xff\xfe-\x00"))
	f.Fuzz(func(t *testing.T, text []byte) {
		found, err := Blocks(text)
		if err != nil || len(found) == 1 && bytes.Equal(found[0], text) {
			return
		}
		if begun := strings.Count(Plain(text), begin); begun != len(found) {
			t.Errorf("%d blocks begin, %d are found", begun, len(found))
		}
	})
}

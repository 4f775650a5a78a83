// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"encoding/pem"
	"slices"
	"testing"

	"funlab.casa/omen/attest"
)

// An EK certificate may come from the TPM's vendor, or may have been read from the TPM's NV memory.
func TestParseEKCertificate(t *testing.T) {
	der := append([]byte{0x30, 0x82, 0x04, 0x00}, bytes.Repeat([]byte{7}, 0x400)...)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	wrapped := append([]byte{0x04, 0x82, 0x04, 0x04}, der...)
	long := append([]byte{0x30, 0x82, 0x10, 0x00}, make([]byte, attest.MaxCertificate)...)
	for name, tc := range map[string]struct {
		file []byte
		want bool
	}{
		"DER":                {der, true},
		"PEM":                {text, true},
		"padded NV index":    {append(bytes.Clone(der), bytes.Repeat([]byte{0xff}, 500)...), true},
		"in an OCTET STRING": {append(wrapped, make([]byte, 500)...), true},
		"two":                {slices.Concat(der, der), false},
		"two as PEM":         {slices.Concat(text, text), false},
		"trailing data":      {append(bytes.Clone(der), "key"...), false},
		"cut":                {der[:500], false},
		"empty":              {nil, false},
		"too long":           {long, false},
	} {
		got, err := parseEKCertificate(tc.file)
		if tc.want != (err == nil) || tc.want && !bytes.Equal(got, der) {
			t.Errorf("%s: %d bytes, %v", name, len(got), err)
		}
	}
}

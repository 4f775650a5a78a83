// SPDX-License-Identifier: Apache-2.0

package attest_test

import (
	"bytes"
	"slices"
	"testing"

	"funlab.casa/omen/attest"
)

// TestCutCertificate covers the headers, wrappers and padding that surround certificates in the NV
// indices of real TPMs.
func TestCutCertificate(t *testing.T) {
	der := append([]byte{0x30, 0x82, 0x01, 0x00}, bytes.Repeat([]byte{7}, 0x100)...)
	header := []byte{0x10, 0x01, 0x00, 0x01, 0x04}
	wrapped := append([]byte{0x04, 0x82, 0x01, 0x04}, der...)
	padding := bytes.Repeat([]byte{0xff}, 40)
	for name, tc := range map[string]struct {
		nv, wantRest []byte
		wantOK       bool
	}{
		"plain DER":                       {der, nil, true},
		"padded":                          {slices.Concat(der, padding), padding, true},
		"with the TCG header":             {slices.Concat(header, der, padding), padding, true},
		"in an OCTET STRING":              {slices.Concat(wrapped, padding), padding, true},
		"followed by another certificate": {slices.Concat(der, der), der, true},
		"header and OCTET STRING":         {slices.Concat([]byte{0x10, 0x01, 0x00, 0x01, 0x08}, wrapped), nil, true},
		"two OCTET STRINGs":               {slices.Concat([]byte{0x04, 0x82, 0x01, 0x08}, wrapped), nil, false},
		"header of too many bytes":        {slices.Concat(header, der[:200]), nil, false},
		"cut":                             {der[:200], nil, false},
		"erased":                          {padding, nil, false},
		"nothing":                         {nil, nil, false},
		"a SET":                           {append([]byte{0x31}, der[1:]...), nil, false},
	} {
		got, wantRest, err := attest.CutCertificate(tc.nv)
		if tc.wantOK != (err == nil) || tc.wantOK && (!bytes.Equal(got, der) || !bytes.Equal(wantRest, tc.wantRest)) {
			t.Errorf("%s: %d bytes, %d remaining, %v", name, len(got), len(wantRest), err)
		}
	}
}

// FuzzCutCertificate checks that both results are substrings of the input, and that calling
// CutCertificate on the returned certificate does not change it.
func FuzzCutCertificate(f *testing.F) {
	f.Add([]byte{0x30, 0x03, 0x02, 0x01, 0x05, 0xff})
	f.Add([]byte{0x04, 0x05, 0x30, 0x03, 0x02, 0x01, 0x05, 0, 0})
	f.Add([]byte{0x10, 0x01, 0x00, 0, 5, 0x30, 0x03, 0x02, 0x01, 0x05})
	f.Fuzz(func(t *testing.T, nv []byte) {
		der, rest, err := attest.CutCertificate(nv)
		if err != nil {
			return
		}
		recut, leftover, err := attest.CutCertificate(der)
		if err != nil || len(leftover) > 0 || !bytes.Equal(recut, der) || !bytes.Contains(nv, der) || !bytes.HasSuffix(nv, rest) || len(der)+len(rest) > len(nv) {
			t.Fatalf("%x: %x and %x, %v", nv, der, rest, err)
		}
	})
}

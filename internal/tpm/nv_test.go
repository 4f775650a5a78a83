// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"crypto/x509"
	"errors"
	"slices"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

func TestReadCertificate(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, counter := openTPM(t, tpmsim.Start(t))
	for _, e := range testEKs {
		der, err := conn.ReadCertificate(t.Context(), e.index)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := x509.ParseCertificate(der); err != nil {
			t.Errorf("%s: %v", e.name, err)
		}
	}
	if counter.Counts()["NV_Read"] < 3 {
		t.Errorf("not read in chunks: %v", counter.Counts())
	}
	if _, err := conn.ReadCertificate(t.Context(), 0x1c0000a); !errors.Is(err, tpm.ErrNoCertificate) {
		t.Errorf("an absent certificate: %v", err)
	}
}

func TestReadCertificateNVVariants(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	der := append([]byte{0x30, 0x82, 0x04, 0x00}, bytes.Repeat([]byte{7}, 0x400)...)
	ownerOrIndexRead := tpm2.TPMANV{OwnerRead: true, AuthRead: true}
	for name, tc := range map[string]struct {
		attributes tpm2.TPMANV
		content    []byte
		wantOK     bool
	}{
		"by owner or index":    {ownerOrIndexRead, der, true},
		"by owner only":        {tpm2.TPMANV{OwnerRead: true}, der, true},
		"by index only":        {tpm2.TPMANV{AuthRead: true}, der, true},
		"by the platform only": {tpm2.TPMANV{PPRead: true}, der, false},
		"padded":               {ownerOrIndexRead, append(bytes.Clone(der), bytes.Repeat([]byte{0xff}, 500)...), true},
		"erased":               {ownerOrIndexRead, bytes.Repeat([]byte{0xff}, 1000), false},
		"cut":                  {ownerOrIndexRead, der[:900], false},
		"much padding":         {ownerOrIndexRead, append(bytes.Clone(der), make([]byte, 900)...), true},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			if err := sim.DefineNV(0x1c00002, tc.attributes, tc.content); err != nil {
				t.Fatal(err)
			}
			conn, _ := openTPM(t, sim)
			got, err := conn.ReadCertificate(t.Context(), 0x1c00002)
			if tc.wantOK != (err == nil && bytes.Equal(got, der)) {
				t.Errorf("%d bytes, %v", len(got), err)
			}
			if errors.Is(err, tpm.ErrNoCertificate) {
				t.Error("a certificate that cannot be read is not an absent one")
			}
		})
	}
}

// For Intel's firmware TPMs, the intermediate CA certificates are available only from the TPM.
func TestReadChain(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	makeCertificate := func(fill byte, size int) []byte {
		return append([]byte{0x30, 0x82, byte(size >> 8), byte(size)}, bytes.Repeat([]byte{fill}, size)...)
	}
	cert1, cert2, cert3 := makeCertificate(1, 600), makeCertificate(2, 550), makeCertificate(3, 500)
	all, padding := slices.Concat(cert1, cert2, cert3), bytes.Repeat([]byte{0xff}, 200)
	for name, tc := range map[string]struct {
		indices [][]byte
		want    [][]byte
	}{
		"none":                      {nil, nil},
		"in one index":              {[][]byte{slices.Concat(all, padding)}, [][]byte{cert1, cert2, cert3}},
		"on from one to the next":   {[][]byte{all[:1000], all[1000:]}, [][]byte{cert1, cert2, cert3}},
		"one an index, each filled": {[][]byte{slices.Concat(cert1, padding), slices.Concat(cert2, padding)}, [][]byte{cert1, cert2}},
		"something else behind":     {[][]byte{slices.Concat(cert1, []byte("vendor's own"))}, [][]byte{cert1}},
		"erased":                    {[][]byte{padding}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			for i, content := range tc.indices {
				if err := sim.DefineNV(tpm2.TPMHandle(0x1c00100+i), tpm2.TPMANV{OwnerRead: true, AuthRead: true}, content); err != nil {
					t.Fatal(err)
				}
			}
			// The platform certificate has a higher NV index than the chain, and must not be
			// returned.
			conn, counter := openTPM(t, sim)
			got, err := conn.ReadChain(t.Context())
			if err != nil || !slices.EqualFunc(got, tc.want, bytes.Equal) {
				t.Errorf("%d certificates, %v", len(got), err)
			}
			if tc.indices == nil && counter.Total() != 1 {
				t.Errorf("to find none costs %v", counter.Counts())
			}
		})
	}
}

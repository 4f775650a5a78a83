// SPDX-License-Identifier: Apache-2.0

package fileset

import (
	"context"
	"crypto/x509"
	"io"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/safefs"
)

func TestUnsealNeedsCertificateAndMatchingKey(t *testing.T) {
	ca := testca.New(t, "CA")
	valid, key := ca.Issue(t, testca.LeafOptions{Name: "web.test"})
	expired, expiredKey := ca.Issue(t, testca.LeafOptions{Name: "web.test", NotAfter: time.Now().Add(-time.Minute)})
	for name, tc := range map[string]struct {
		chain, key          []byte
		openErr             error
		wantOpened, wantErr bool
	}{
		"valid":          {valid, key, nil, true, false},
		"expired":        {expired, expiredKey, nil, true, false},
		"no certificate": {nil, key, nil, false, true},
		"other key":      {valid, expiredKey, nil, true, true},
		"TPM fails":      {valid, key, io.EOF, true, true},
	} {
		opened := false
		open := func(context.Context, []byte, *x509.Certificate) (keypair.KeyPEM, error) {
			opened = true
			return tc.key, tc.openErr
		}
		_, err := Unseal(t.Context(), []safefs.File{PublicFile("web.crt", tc.chain)}, safefs.File{Name: "web.sealed"}, open)
		if opened != tc.wantOpened || (err != nil) != tc.wantErr {
			t.Errorf("%s: opened: %t, %v", name, opened, err)
		}
	}
}

func TestComparisonsDistinguishMissingEmptyAndInvalidFiles(t *testing.T) {
	ca := testca.New(t, "CA")
	with := func(content ...[]byte) []safefs.File {
		return []safefs.File{PublicFile("ca.crt", slices.Concat(content...))}
	}
	invalid := with([]byte("-----BEGIN X-----\nAAAA\n-----END X-----\n"))
	for name, tc := range map[string]struct {
		before, after          []safefs.File
		fileDiffers, casDiffer bool
	}{
		"same":             {with(ca.RootPEM), with(ca.RootPEM), false, false},
		"reordered":        {with(ca.Bundle()), with(ca.RootPEM, ca.IntermediatePEM), true, false},
		"CA added":         {with(ca.RootPEM), with(ca.Bundle()), true, true},
		"empty file added": {nil, with(), true, false},
		"invalid before":   {invalid, with(), true, true},
		"invalid after":    {with(), invalid, true, true},
	} {
		if FileDiffers(tc.before, tc.after, "ca.crt") != tc.fileDiffers || HasAll(tc.before, tc.after) == tc.fileDiffers {
			t.Errorf("%s: want different files: %t", name, tc.fileDiffers)
		}
		if CertificatesDiffer(tc.before, tc.after, "ca.crt") != tc.casDiffer {
			t.Errorf("%s: want different CAs: %t", name, tc.casDiffer)
		}
	}
}

func TestCorruptIndexDoesNotWidenAccessToKey(t *testing.T) {
	for index, want := range map[string]uint32{
		`{"key_mode":416}`: 0o640,
		`{"key_mode":420}`: KeyMode, // 0644
		`{"key_mode":416,"files":[{"name":"../key"}]}`: KeyMode,
	} {
		if got := ModeOfKey([]safefs.File{PublicFile("web.forms", []byte(index))}, "web"); got != want {
			t.Errorf("%s: got %o, want %o", index, got, want)
		}
	}
}

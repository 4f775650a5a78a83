// SPDX-License-Identifier: Apache-2.0

package keypair

import (
	"bytes"
	"context"
	"crypto"
	"encoding/pem"
	"errors"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testtpm"
	"funlab.casa/omen/tss2"
)

func TestParseAcceptsTPMKey(t *testing.T) {
	tpm := testtpm.Start(t)
	keyFile := tpm.NewKey()
	parsed, err := tss2.Parse(keyFile)
	must.OK(t, err)
	public, err := parsed.PublicKey()
	must.OK(t, err)
	chain := testca.New(t, "test CA").IssueForKey(t, testca.LeafOptions{Name: "tenant.keylime.test", Usages: testca.ClientUsage()}, public)
	pair, err := Parse(chain, keyFile)
	must.OK(t, err)
	if key, ok := pair.Signer.(*TPMSigner); !ok || !bytes.Equal(key.keyFile, keyFile) || !bytes.Equal(pair.Key, keyFile) {
		t.Error("the key is not a TPM key, or its file was modified")
	}
	block, _ := pem.Decode(keyFile)
	parsed.Public = append(bytes.Clone(parsed.Public), 0)
	oversized, err := parsed.PEM()
	must.OK(t, err)
	for name, data := range map[string][]byte{
		"another key":           tpm.NewKey(),
		"two keys":              append(bytes.Clone(keyFile), keyFile...),
		"label without a key":   pem.EncodeToMemory(&pem.Block{Type: tss2.Label, Bytes: []byte("x")}),
		"truncated":             pem.EncodeToMemory(&pem.Block{Type: tss2.Label, Bytes: block.Bytes[:len(block.Bytes)-1]}),
		"trailing bytes":        pem.EncodeToMemory(&pem.Block{Type: tss2.Label, Bytes: append(bytes.Clone(block.Bytes), 0)}),
		"oversized public area": oversized,
		"PKCS#8 label":          pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: block.Bytes}),
	} {
		_, err := Parse(chain, data)
		if err == nil {
			t.Errorf("%s: accepted", name)
		} else if strings.Contains(err.Error(), string(data[40:80])) {
			t.Errorf("%s: key leaked in %v", name, err)
		}
	}
}

// Other digests must be rejected before they reach the TPM.
func TestTPMSignerSignsOnlySHA256(t *testing.T) {
	key := &TPMSigner{ctx: t.Context(), sign: func(context.Context, []byte, []byte) ([]byte, error) { return []byte("signed"), nil }}
	if _, err := key.Sign(nil, make([]byte, 48), crypto.SHA384); err == nil {
		t.Error("a SHA-384 digest was accepted")
	}
	if got, err := key.Sign(nil, make([]byte, 32), crypto.SHA256); err != nil || string(got) != "signed" {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := (&TPMSigner{}).Sign(nil, make([]byte, 32), crypto.SHA256); !errors.Is(err, ErrNoTPM) {
		t.Errorf("got %v", err)
	}
}

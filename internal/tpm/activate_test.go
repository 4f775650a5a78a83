// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

func TestActivateCredential(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, e := range testEKs {
		for _, persistent := range []bool{true, false} {
			t.Run(e.name, func(t *testing.T) {
				conn, _ := openTPM(t, tpmsim.Start(t))
				primary := e.primary(t, readCertifiedEK(t, conn, e.index))
				if !persistent {
					primary.Handle = 0
				}
				checkActivation(t, conn, primary, e.branches)
			})
		}
	}
}

var activationSecret = bytes.Repeat([]byte{0xa5}, 32)

// checkActivation creates a credential as a server would, and checks that the TPM recovers its
// secret.
func checkActivation(t *testing.T, conn *tpm.TPM, primary tpm.Primary, branches [][]byte) {
	t.Helper()
	err := conn.WithPrimary(t.Context(), akPrimary(), func(ak tpm.Key) error {
		return conn.WithPrimary(t.Context(), primary, func(ek tpm.Key) error {
			if ek.Persistent() != (primary.Handle != 0) {
				t.Errorf("endorsement key persistent: %v", ek.Persistent())
			}
			credential := makeCredential(t, ek.Public(), ak.Public(), activationSecret)
			got, err := conn.ActivateCredential(t.Context(), ak, ek, branches, credential)
			if !bytes.Equal(got, activationSecret) {
				t.Errorf("recovered %x", got)
			}
			return err
		})
	})
	if err != nil {
		t.Error(err)
	}
}

func makeCredential(t *testing.T, ekPublic, akPublic, secret []byte) tpm.Credential {
	t.Helper()
	public, err := tpm2.Unmarshal[tpm2.TPMTPublic](ekPublic)
	if err != nil {
		t.Fatal(err)
	}
	key, err := tpm2.ImportEncapsulationKey(public)
	if err != nil {
		t.Fatal(err)
	}
	ak, err := attest.ParseAK(akPublic)
	if err != nil {
		t.Fatal(err)
	}
	blob, encrypted, err := tpm2.CreateCredential(rand.Reader, key, ak.Name(), secret)
	if err != nil {
		t.Fatal(err)
	}
	return tpm.Credential{Blob: blob, Secret: encrypted}
}

func TestActivateCredentialP256(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, _ := openTPM(t, tpmsim.Start(t))
	p256 := testEK{template: func() tpm2.TPMTPublic { return tpm2.ECCEKTemplate }}
	anyP256 := tpm.Primary{Template: tpm2.ECCEKTemplate, Validate: func([]byte) error { return nil }}
	var key *ecdsa.PublicKey
	err := conn.WithPrimary(t.Context(), anyP256, func(ek tpm.Key) error {
		key = parseP256Public(t, ek.Public())
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	checkActivation(t, conn, p256.primary(t, key), nil)
}

func parseP256Public(t *testing.T, raw []byte) *ecdsa.PublicKey {
	t.Helper()
	public, err := tpm2.Unmarshal[tpm2.TPMTPublic](raw)
	if err != nil {
		t.Fatal(err)
	}
	point, err := public.Unique.ECC()
	if err != nil {
		t.Fatal(err)
	}
	uncompressed := append([]byte{4}, append(point.X.Buffer, point.Y.Buffer...)...)
	key, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), uncompressed)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func TestActivateCredentialRejectsTamperedCredential(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	e := testEKs[0]
	conn, _ := openTPM(t, tpmsim.Start(t))
	primary := e.primary(t, readCertifiedEK(t, conn, e.index))
	for name, mutate := range map[string]func(*tpm.Credential){
		"tampered blob":   func(c *tpm.Credential) { c.Blob[5] ^= 1 },
		"short blob":      func(c *tpm.Credential) { c.Blob = c.Blob[:10] },
		"tampered secret": func(c *tpm.Credential) { c.Secret[5] ^= 1 },
	} {
		t.Run(name, func(t *testing.T) {
			err := conn.WithPrimary(t.Context(), akPrimary(), func(ak tpm.Key) error {
				return conn.WithPrimary(t.Context(), primary, func(ek tpm.Key) error {
					credential := makeCredential(t, ek.Public(), ak.Public(), make([]byte, 32))
					mutate(&credential)
					_, err := conn.ActivateCredential(t.Context(), ak, ek, nil, credential)
					return err
				})
			})
			if err == nil {
				t.Error("activated")
			}
		})
	}
}

// Password authorization of the EK fails during a dictionary-attack lockout, so success shows that
// it is not used.
func TestActivateCredentialWorksDuringLockout(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	triggerLockout(t, sim)
	conn, _ := openTPM(t, sim)
	for _, e := range testEKs {
		checkActivation(t, conn, e.primary(t, readCertifiedEK(t, conn, e.index)), e.branches)
	}
}

// triggerLockout sends wrong passwords for a DA-protected object until the TPM enters lockout.
func triggerLockout(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	template := tpm2.ECCSRKTemplate
	template.ObjectAttributes.NoDA = false
	key, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHOwner,
		InPublic:      tpm2.New2B(template),
		InSensitive: tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{
			UserAuth: tpm2.TPM2BAuth{Buffer: []byte("right")},
		}},
	}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	deadline := time.Now().Add(10 * time.Second)
	for !errors.Is(err, tpm2.TPMRCLockout) {
		if time.Now().After(deadline) {
			t.Fatalf("not locked out: %v", err)
		}
		_, err = tpm2.Create{
			ParentHandle: tpm2.AuthHandle{Handle: key.ObjectHandle, Name: key.Name, Auth: tpm2.PasswordAuth([]byte("wrong"))},
			InPublic:     tpm2.New2B(tpm2.ECCSRKTemplate),
		}.Execute(sim)
	}
	if _, err := (tpm2.FlushContext{FlushHandle: key.ObjectHandle}).Execute(sim); err != nil {
		t.Fatal(err)
	}
}

func TestActivateCredentialEncryptsSecretOnBus(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, e := range testEKs {
		t.Run(e.name, func(t *testing.T) {
			conn, stop := openRelayed(t, tpmsim.Start(t))
			key := readCertifiedEK(t, conn, e.index)
			checkActivation(t, conn, e.primary(t, key), e.branches)
			traffic := stop()
			if bytes.Contains(traffic, activationSecret) {
				t.Error("the secret was to be seen on the bus")
			}
			public, err := attest.EKPublic(key)
			if err != nil {
				t.Fatal(err)
			}
			if !bytes.Contains(traffic, tpm2.Marshal(*public)) {
				t.Error("the listener did not hear what is not encrypted")
			}
		})
	}
}

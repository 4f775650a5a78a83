// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// openTPM connects to sim, and returns the connection and a counter of the commands sent on it.
func openTPM(t *testing.T, sim *tpmsim.TPM, options ...func(*tpm.Config)) (*tpm.TPM, *tpmsim.Counter) {
	t.Helper()
	counter := tpmsim.NewCounter(nil)
	config := tpm.Config{Device: sim.Device(), Timeout: 30 * time.Second, LockWait: 100 * time.Millisecond, Observe: counter.Count}
	for _, option := range options {
		option(&config)
	}
	conn, err := tpm.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
	})
	return conn, counter
}

func newAuthValue(t *testing.T, value string) tpm.AuthValue {
	t.Helper()
	a, err := tpm.NewAuthValue([]byte(value))
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// akPrimary describes the AK that the login protocol uses.
func akPrimary() tpm.Primary {
	return tpm.Primary{
		Template: attest.AKTemplate(),
		Handle:   attest.AKHandle,
		Validate: func(public []byte) error { _, err := attest.ParseAK(public); return err },
	}
}

// A testEK describes an EK type and the location of its key and certificate in the TPM.
type testEK struct {
	name     string
	index    tpm2.TPMHandle
	handle   tpm2.TPMHandle
	template func() tpm2.TPMTPublic
	branches [][]byte
}

var testEKs = []testEK{
	{"rsa2048", 0x1c00002, 0x81010001, func() tpm2.TPMTPublic { return tpm2.RSAEKTemplate }, nil},
	{"p384", 0x1c00016, 0x81010016, nil, [][]byte{attest.EKPolicyA384, attest.EKPolicyC384}},
}

// primary returns the tpm.Primary for the EK with the given public key.
func (e testEK) primary(t *testing.T, key any) tpm.Primary {
	t.Helper()
	public, err := attest.EKPublic(key)
	if err != nil {
		t.Fatal(err)
	}
	template := *public
	template.Unique = tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{})
	if e.template != nil {
		template = e.template()
	}
	want := tpm2.Marshal(*public)
	return tpm.Primary{Template: template, Handle: e.handle, Validate: func(got []byte) error {
		if !bytes.Equal(got, want) {
			return errors.New("another key")
		}
		return nil
	}}
}

func readCertifiedEK(t *testing.T, conn *tpm.TPM, index tpm2.TPMHandle) any {
	t.Helper()
	der, err := conn.ReadCertificate(t.Context(), index)
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return certificate.PublicKey
}

func TestQuoteWithKnownKeySendsOneCommand(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, counter := openTPM(t, tpmsim.Start(t))
	ctx := t.Context()
	var public []byte
	err := conn.WithPrimary(ctx, akPrimary(), func(ak tpm.Key) error {
		public = ak.Public()
		return conn.Persist(ctx, ak, attest.AKHandle)
	})
	if err != nil {
		t.Fatal(err)
	}
	known, err := tpm.KnownKey(attest.AKHandle, public)
	if err != nil {
		t.Fatal(err)
	}
	counter.Reset()
	selection := attest.Selection{Bank: "sha256", PCRs: []int{0, 7}}
	quote, signature, err := conn.Quote(ctx, known, []byte("qualifying data"), selection.TPM())
	if err != nil {
		t.Fatal(err)
	}
	if counter.Total() != 1 || counter.Counts()["Quote"] != 1 {
		t.Errorf("commands: %v", counter.Counts())
	}
	if !verifyQuoteSignature(t, public, quote, signature) {
		t.Error("the quote's signature does not verify")
	}
	if !bytes.Contains(quote, []byte("qualifying data")) {
		t.Error("the quote is not over the qualifying data")
	}
}

func verifyQuoteSignature(t *testing.T, public, quote, signature []byte) bool {
	t.Helper()
	ak, err := attest.ParseAK(public)
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := tpm2.Unmarshal[tpm2.TPMTSignature](signature)
	if err != nil {
		t.Fatal(err)
	}
	ecc, err := parsed.Signature.ECDSA()
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256(quote)
	return ecdsa.Verify(ak.Key(), digest[:],
		new(big.Int).SetBytes(ecc.SignatureR.Buffer), new(big.Int).SetBytes(ecc.SignatureS.Buffer))
}

func TestPrimaryKeyIsDeterministic(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, counter := openTPM(t, sim)
	ctx := t.Context()
	var publicAreas [][]byte
	recordKey := func(persist bool) func(tpm.Key) error {
		return func(ak tpm.Key) error {
			publicAreas = append(publicAreas, ak.Public())
			if persist {
				return conn.Persist(ctx, ak, attest.AKHandle)
			}
			return nil
		}
	}
	for i, shouldPersist := range []bool{false, true, false} {
		if err := conn.WithPrimary(ctx, akPrimary(), recordKey(shouldPersist)); err != nil {
			t.Fatalf("step %d: %v", i, err)
		}
	}
	if !bytes.Equal(publicAreas[0], publicAreas[1]) || !bytes.Equal(publicAreas[1], publicAreas[2]) {
		t.Error("the attestation key changed")
	}
	if creates := counter.Counts()["CreatePrimary"]; creates != 2 {
		t.Errorf("made the key %d times, want 2: the third time it is persistent", creates)
	}
}

// TestForeignKeyAtAKHandleIsPreserved persists other keys at the AK's handle, including a key from
// the AK template in a different hierarchy.
func TestForeignKeyAtAKHandleIsPreserved(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, foreign := range map[string]tpm2.CreatePrimary{
		"another template":  {PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)},
		"another hierarchy": {PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(attest.AKTemplate())},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			before := persistForeignKey(t, sim, foreign, attest.AKHandle)
			conn, _ := openTPM(t, sim)
			err := conn.WithPrimary(t.Context(), akPrimary(), func(ak tpm.Key) error {
				if ak.Persistent() {
					t.Error("a foreign key was used as the AK")
				}
				if err := conn.Persist(t.Context(), ak, attest.AKHandle); err == nil {
					t.Error("evicted a foreign key")
				}
				return nil
			})
			if err != nil {
				t.Error(err)
			}
			if err = conn.Close(); err != nil {
				t.Error(err)
			}
			after, err := tpm2.ReadPublic{ObjectHandle: attest.AKHandle}.Execute(sim)
			if err != nil || !bytes.Equal(after.Name.Buffer, before.Buffer) {
				t.Errorf("the foreign key is gone (%v)", err)
			}
		})
	}
}

func persistForeignKey(t *testing.T, sim *tpmsim.TPM, create tpm2.CreatePrimary, handle tpm2.TPMHandle) tpm2.TPM2BName {
	t.Helper()
	key, err := create.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	_, err = tpm2.EvictControl{
		Auth:             tpm2.TPMRHOwner,
		ObjectHandle:     &tpm2.NamedHandle{Handle: key.ObjectHandle, Name: key.Name},
		PersistentHandle: handle,
	}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (tpm2.FlushContext{FlushHandle: key.ObjectHandle}).Execute(sim); err != nil {
		t.Fatal(err)
	}
	return key.Name
}

// TestHierarchyAuthorization sets passwords on both hierarchies, and then tries missing, correct
// and wrong passwords.
func TestHierarchyAuthorization(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	for hierarchy, value := range map[tpm2.TPMHandle]string{tpm2.TPMRHOwner: "owner", tpm2.TPMRHEndorsement: "endorse"} {
		_, err := tpm2.HierarchyChangeAuth{
			AuthHandle: hierarchy, NewAuth: tpm2.TPM2BAuth{Buffer: []byte(value)},
		}.Execute(sim)
		if err != nil {
			t.Fatal(err)
		}
	}
	try := func(ownerAuth, endorsementAuth tpm.AuthValue) (persistErr, err error) {
		conn, _ := openTPM(t, sim, func(c *tpm.Config) { c.OwnerAuth, c.EndorsementAuth = ownerAuth, endorsementAuth })
		e := testEKs[0]
		primary := e.primary(t, readCertifiedEK(t, conn, e.index))
		err = conn.WithPrimary(t.Context(), akPrimary(), func(ak tpm.Key) error {
			if !ak.Persistent() {
				persistErr = conn.Persist(t.Context(), ak, attest.AKHandle)
			}
			return conn.WithPrimary(t.Context(), primary, func(ek tpm.Key) error {
				credential := makeCredential(t, ek.Public(), ak.Public(), []byte("s"))
				_, activateErr := conn.ActivateCredential(t.Context(), ak, ek, nil, credential)
				return activateErr
			})
		})
		return persistErr, errors.Join(err, conn.Close())
	}
	var emptyAuth tpm.AuthValue
	if _, err := try(emptyAuth, emptyAuth); err == nil || !strings.Contains(err.Error(), "wrong authorization value") {
		t.Errorf("without a value: %v", err)
	}
	if persistErr, err := try(emptyAuth, newAuthValue(t, "endorse")); err != nil || persistErr == nil {
		t.Errorf("without the owner's: %v, persisted %v", err, persistErr)
	}
	if persistErr, err := try(newAuthValue(t, "owner"), newAuthValue(t, "endorse")); err != nil || persistErr != nil {
		t.Errorf("with both: %v, persisted %v", err, persistErr)
	}
	if _, err := try(emptyAuth, newAuthValue(t, "wrong")); err == nil || !strings.Contains(err.Error(), "wrong authorization value") {
		t.Errorf("with a wrong one: %v", err)
	}
}

func TestReadPCRs(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	if err := sim.Extend(9, tpm2.TPMAlgSHA256, bytes.Repeat([]byte{1}, 32)); err != nil {
		t.Fatal(err)
	}
	want, err := sim.PCR(9, tpm2.TPMAlgSHA256)
	if err != nil {
		t.Fatal(err)
	}
	conn, counter := openTPM(t, sim)
	all := make([]int, 24)
	for i := range all {
		all[i] = i
	}
	values, err := conn.ReadPCRs(t.Context(), tpm2.TPMAlgSHA256, all)
	if err != nil {
		t.Fatal(err)
	}
	if len(values) != 24 || !bytes.Equal(values[9], want) || counter.Counts()["PCR_Read"] != 3 {
		t.Errorf("%d values, PCR 9 is %x, commands %v", len(values), values[9], counter.Counts())
	}
	if _, err := conn.ReadPCRs(t.Context(), tpm2.TPMAlgSHA384, []int{0}); err == nil {
		t.Error("read a bank that the TPM does not have")
	}
}

func TestProperties(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, _ := openTPM(t, tpmsim.Start(t))
	properties, err := conn.Properties(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if properties.Manufacturer != "IBM" || !strings.Contains(properties.Vendor, "SW") || properties.Firmware == "0.0.0.0" {
		t.Errorf("%+v", properties)
	}
}

func TestWithPrimaryFlushesKeyAfterCancel(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, _ := openTPM(t, tpmsim.Start(t))
	ctx, cancel := context.WithCancel(t.Context())
	err := conn.WithPrimary(ctx, akPrimary(), func(tpm.Key) error {
		cancel()
		return ctx.Err()
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("error is %v", err)
	}
	// tpmsim's leak check fails the test at cleanup if the key was not flushed.
}

// TestOpenWaitsWhileListenQueueIsFull fills the listen queue of a frozen TPM. It then checks that
// Open waits, and succeeds once the TPM resumes.
func TestOpenWaitsWhileListenQueueIsFull(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	config := tpm.Config{Device: sim.Device(), LockWait: 50 * time.Millisecond}
	if err := sim.Freeze(); err != nil {
		t.Fatal(err)
	}
	fillListenQueue(t, config)
	thawErr := make(chan error, 1)
	time.AfterFunc(50*time.Millisecond, func() { thawErr <- sim.Thaw() })
	config.LockWait = 10 * time.Second
	conn, err := tpm.Open(t.Context(), config)
	if err := errors.Join(err, <-thawErr); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Properties(t.Context()); err != nil {
		t.Error(err)
	}
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
}

// fillListenQueue opens and closes connections until Open returns ErrBusy.
func fillListenQueue(t *testing.T, config tpm.Config) {
	t.Helper()
	for range 1000 {
		conn, err := tpm.Open(t.Context(), config)
		if errors.Is(err, tpm.ErrBusy) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := conn.Close(); err != nil {
			t.Fatal(err)
		}
	}
	t.Fatal("the queue does not fill")
}

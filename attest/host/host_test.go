// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	goattest "github.com/google/go-attestation/attest"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

const audience = "https://spire.funlab.casa:8200||auth/tpm"

// A testHost is a simulated TPM, together with a Prover configuration that has its own state
// directory and event log.
type testHost struct {
	sim      *tpmsim.TPM
	config   host.Config
	commands *tpmsim.Counter
}

func newTestHost(t *testing.T, sim *tpmsim.TPM) *testHost {
	t.Helper()
	dir := t.TempDir()
	log := filepath.Join(dir, "binary_bios_measurements")
	if err := os.WriteFile(log, []byte("an event log"), 0o600); err != nil {
		t.Fatal(err)
	}
	h := &testHost{sim: sim, commands: tpmsim.NewCounter(nil)}
	h.config = host.Config{
		Device: sim.Device(), Timeout: 30 * time.Second, EventLog: log,
		StateDir: filepath.Join(dir, "state"), Observe: h.commands.Count,
	}
	return h
}

// withProver resets the command counter, opens a Prover as a renewal does, and calls fn with it.
func (h *testHost) withProver(t *testing.T, fn func(*host.Prover)) {
	t.Helper()
	h.commands.Reset()
	prover, err := host.Open(t.Context(), h.config)
	if err != nil {
		t.Fatal(err)
	}
	// swtpm serves one connection at a time, so close the Prover even if fn calls t.Fatal. Later
	// checks would otherwise block.
	defer func() {
		if err := prover.Close(); err != nil {
			t.Error(err)
		}
	}()
	fn(prover)
}

// A fakeServer issues challenges, and remembers enough about them to verify the login.
type fakeServer struct {
	kind      attest.Kind
	selection attest.Selection
	secret    []byte
	request   *attest.ChallengeRequest
}

func newFakeServer(kind attest.Kind) *fakeServer {
	return &fakeServer{
		kind:      kind,
		selection: attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 7, 14}},
		secret:    bytes.Repeat([]byte{0x5e}, attest.SecretSize),
	}
}

func (s *fakeServer) challenge(t *testing.T, request *attest.ChallengeRequest) *attest.Challenge {
	t.Helper()
	s.request = request
	challenge := &attest.Challenge{Challenge: []byte("sealed"), PCRSelection: s.selection, Kind: s.kind}
	if s.kind == attest.KindKnown {
		challenge.Nonce = s.secret
		return challenge
	}
	challenge.Credential = makeCredential(t, requestEK(t, request), request.AKPublic, s.secret)
	return challenge
}

func requestEK(t *testing.T, request *attest.ChallengeRequest) crypto.PublicKey {
	t.Helper()
	if request.EKPublic != nil {
		key, err := x509.ParsePKIXPublicKey(request.EKPublic)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	certificate, err := x509.ParseCertificate(request.EKCertificate)
	if err != nil {
		t.Fatal(err)
	}
	return certificate.PublicKey
}

func makeCredential(t *testing.T, ek crypto.PublicKey, akPublic, secret []byte) *attest.Credential {
	t.Helper()
	public, err := attest.EKPublic(ek)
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
	return &attest.Credential{Blob: blob, Secret: encrypted}
}

// verifyQuote verifies the quote in login against the TPM's current PCR values. It uses
// go-attestation as an independent implementation.
func (s *fakeServer) verifyQuote(t *testing.T, sim *tpmsim.TPM, login *attest.LoginRequest) {
	t.Helper()
	if err := login.Check(); err != nil {
		t.Fatal(err)
	}
	ak, err := goattest.ParseAKPublic(s.request.AKPublic)
	if err != nil {
		t.Fatal(err)
	}
	var pcrs []goattest.PCR
	for _, i := range s.selection.PCRs {
		value, err := sim.PCR(i, s.selection.Algorithm())
		if err != nil {
			t.Fatal(err)
		}
		pcrs = append(pcrs, goattest.PCR{Index: i, Digest: value, DigestAlg: s.selection.Hash()})
	}
	binding := attest.QuoteBinding(attest.Binding{
		Kind: s.kind, Secret: s.secret, Audience: audience, Keys: login.Keys,
		EventLogHash: [32]byte(login.EventLogHash), Ticket: login.Ticket,
	})
	quote := goattest.Quote{Quote: login.Quote, Signature: login.Signature}
	if err := ak.Verify(quote, pcrs, binding[:]); err != nil {
		t.Errorf("go-attestation refuses the quote: %v", err)
	}
}

// runLogin requests a challenge from s and returns the prover's response to it.
func runLogin(ctx context.Context, t *testing.T, prover *host.Prover, s *fakeServer) (*attest.LoginRequest, error) {
	t.Helper()
	request, err := prover.Request(ctx, "keylime")
	if err != nil {
		return nil, err
	}
	return prover.Login(ctx, host.Claim{Role: "keylime", Audience: audience, Keys: [][]byte{spkiB, spkiA}}, s.challenge(t, request))
}

var spkiA, spkiB = []byte("a key's SPKI"), []byte("b key's SPKI")

// renew logs in with a challenge of the given kind, and verifies the quote.
func (h *testHost) renew(t *testing.T, kind attest.Kind) *attest.LoginRequest {
	t.Helper()
	s := newFakeServer(kind)
	var proof *attest.LoginRequest
	h.withProver(t, func(prover *host.Prover) {
		var err error
		if proof, err = runLogin(t.Context(), t, prover, s); err != nil {
			t.Fatal(err)
		}
	})
	s.verifyQuote(t, h.sim, proof)
	return proof
}

// installP256Certificate stores a P-256 EK certificate in the TPM, because swtpm does not provision
// that key type.
func installP256Certificate(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	created, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(tpm2.ECCEKTemplate)}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = (tpm2.FlushContext{FlushHandle: created.ObjectHandle}).Execute(sim); err != nil {
		t.Fatal(err)
	}
	public, err := created.OutPublic.Contents()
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
	installCertificate(t, sim, 0x1c0000a, key)
}

func installCertificate(t *testing.T, sim *tpmsim.TPM, index tpm2.TPMHandle, key crypto.PublicKey) {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	der, err := tpmsim.TestCA(t).Issue(&x509.Certificate{SerialNumber: big.NewInt(7)}, key)
	if err != nil {
		t.Fatal(err)
	}
	if err := sim.DefineNV(index, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, der); err != nil {
		t.Fatal(err)
	}
}

func TestLogin(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, ek := range []string{"", "auto", "rsa2048", "p256", "p384"} {
		for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
			t.Run(ek+" "+string(kind), func(t *testing.T) {
				h := newTestHost(t, tpmsim.Start(t))
				h.config.EK = ek
				installP256Certificate(t, h.sim)
				proof := h.renew(t, kind)
				if !bytes.Equal(proof.Keys[0], spkiA) || !bytes.Equal(proof.Keys[1], spkiB) {
					t.Error("keys are not in ascending order")
				}
				if want := sha256.Sum256([]byte("an event log")); !bytes.Equal(proof.EventLogHash, want[:]) {
					t.Errorf("event log hash is %x", proof.EventLogHash)
				}
			})
		}
	}
}

// Real TPMs are slow, so a routine renewal must send nothing but TPM2_Quote.
func TestRenewalSendsOneTPMCommand(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindActivate)
	for range 2 {
		h.renew(t, attest.KindKnown)
		if counts := h.commands.Counts(); h.commands.Total() != 1 || counts["Quote"] != 1 {
			t.Errorf("a renewal sent %v", counts)
		}
	}
}

func TestRecordIsReadableOnlyByOwner(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	for path, want := range map[string]os.FileMode{
		h.config.StateDir: os.ModeDir | 0o700,
		filepath.Join(h.config.StateDir, host.RecordName): 0o600,
	} {
		if info, err := os.Stat(path); err != nil || info.Mode() != want {
			t.Errorf("%s: mode %v (%v)", path, info.Mode(), err)
		}
	}
	if entries, err := os.ReadDir(h.config.StateDir); err != nil || len(entries) != 1 {
		t.Errorf("state directory holds %v (%v)", entries, err)
	}
}

func TestIdentity(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	selection := attest.Selection{Bank: "sha256", PCRs: []int{0, 7, 16}}
	if err := h.sim.Extend(16, tpm2.TPMAlgSHA256, bytes.Repeat([]byte{3}, 32)); err != nil {
		t.Fatal(err)
	}
	var before, after *host.Identity
	identify := func(into **host.Identity) func(*host.Prover) {
		return func(prover *host.Prover) {
			identity, err := prover.Identity(t.Context(), selection)
			if err != nil {
				t.Fatal(err)
			}
			*into = identity
		}
	}
	h.withProver(t, identify(&before))
	if _, err := os.Stat(h.config.StateDir); err == nil || before.AKPersistent {
		t.Error("asking for the identity changed something")
	}
	proof := h.renew(t, attest.KindActivate)
	h.withProver(t, identify(&after))
	if !after.AKPersistent || !bytes.Equal(before.AKName, after.AKName) || before.TPMID != after.TPMID {
		t.Errorf("identity before the first login %+v, after it %+v", before, after)
	}
	checkIdentity(t, h, after, selection)
	if bytes.Contains(proof.Quote, after.PCRDigest) {
		t.Error("the digest is of another selection")
	}
}

func checkIdentity(t *testing.T, h *testHost, identity *host.Identity, selection attest.Selection) {
	t.Helper()
	certificate, err := x509.ParseCertificate(identity.EKCertificate)
	if err != nil {
		t.Fatal(err)
	}
	id, err := attest.NewTPMID(certificate.PublicKey)
	if err != nil || id != identity.TPMID || identity.EK != "rsa2048" {
		t.Errorf("TPM ID %s of a %s key, want %s (%v)", identity.TPMID, identity.EK, id, err)
	}
	if identity.Manufacturer != "IBM" || identity.Firmware == "" || len(identity.AKPublic) == 0 {
		t.Errorf("%+v", identity)
	}
	s := newFakeServer(attest.KindKnown)
	s.selection = selection
	h.withProver(t, func(prover *host.Prover) {
		proof, err := runLogin(t.Context(), t, prover, s)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Contains(proof.Quote, identity.PCRDigest) {
			t.Error("a quote over the same PCRs has another digest")
		}
	})
	if len(identity.PCRs) != 3 || bytes.Equal(identity.PCRs[2], make([]byte, 32)) {
		t.Errorf("PCRs are %x", identity.PCRs)
	}
}

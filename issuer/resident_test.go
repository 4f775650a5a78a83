// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"context"
	"crypto"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
	"funlab.casa/omen/tss2"
)

// openStorage opens the TPM's SRK for the duration of a test.
func openStorage(t *testing.T, sim *tpmsim.TPM) *tpm.Storage {
	t.Helper()
	conn, err := tpm.Open(t.Context(), tpm.Config{Device: sim.Device()})
	if err != nil {
		t.Fatal(err)
	}
	storage, err := conn.Storage(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(storage.Close(context.WithoutCancel(t.Context())), conn.Close()); err != nil {
			t.Error(err)
		}
	})
	return storage
}

// persistSRK makes an SRK persistent at the standard handle.
func persistSRK(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.ECCSRKTemplate); err != nil {
		t.Fatal(err)
	}
}

func mustNewResidentKey(t *testing.T, storage Storage) (key *Key, text []byte) {
	t.Helper()
	key, err := NewKey(t.Context(), ModeResident, storage)
	if err != nil {
		t.Fatal(err)
	}
	private, err := key.PEM()
	if err != nil {
		t.Fatal(err)
	}
	return key, private.Reveal()
}

// TestResidentKeyFile checks that the key file names the correct parent handle, and contains the
// key that was created.
func TestResidentKeyFile(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, tc := range map[string]struct {
		prepare func(*testing.T, *tpmsim.TPM)
		parent  uint32
	}{
		"storage root made for each use": {func(*testing.T, *tpmsim.TPM) {}, 0x40000001},
		"persistent storage root":        {persistSRK, 0x81000001},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			tc.prepare(t, sim)
			storage := openStorage(t, sim)
			key, text := mustNewResidentKey(t, storage)
			file, err := tss2.Parse(text)
			if err != nil || file.Parent != tc.parent {
				t.Fatalf("parent 0x%08x, want 0x%08x: %v", file.Parent, tc.parent, err)
			}
			if key.Mode() != ModeResident || key.Resident() == nil || fmt.Sprintf("%v %+v", key, key) != "[key] [key]" {
				t.Errorf("not a key in the TPM, or one that prints: %v", key)
			}
			public, err := file.PublicKey()
			if err != nil {
				t.Fatal(err)
			}
			if spki, err := x509.MarshalPKIXPublicKey(public); err != nil || string(spki) != string(key.SPKI()) {
				t.Error("the file holds another key")
			}
			signer, err := NewSigners(storage).Open(t.Context(), text)
			if err != nil {
				t.Fatal(err)
			}
			checkSignerWorks(t, signer)
		})
	}
}

func checkSignerWorks(t *testing.T, signer crypto.Signer) {
	t.Helper()
	digest := sha256.Sum256([]byte("to be signed"))
	signature, err := signer.Sign(nil, digest[:], crypto.SHA256)
	if err != nil {
		t.Fatal(err)
	}
	template := x509.Certificate{PublicKey: signer.Public(), PublicKeyAlgorithm: x509.ECDSA}
	if err := template.CheckSignature(x509.ECDSAWithSHA256, []byte("to be signed"), signature); err != nil {
		t.Error(err)
	}
	sha384Digest := sha512.Sum384([]byte("to be signed"))
	for _, tc := range []struct {
		digest []byte
		opts   crypto.SignerOpts
	}{{sha384Digest[:], crypto.SHA384}, {digest[:], crypto.SHA384}, {sha384Digest[:], crypto.SHA256}, {digest[:], crypto.Hash(0)}, {digest[:], nil}, {nil, crypto.SHA256}} {
		if _, err := signer.Sign(nil, tc.digest, tc.opts); err == nil || !strings.Contains(err.Error(), "SHA-256") {
			t.Errorf("%d bytes as %v: %v", len(tc.digest), tc.opts, err)
		}
	}
}

func TestSignersOpenRejectsForeignKeyFiles(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	storage := openStorage(t, sim)
	_, text := mustNewResidentKey(t, storage)
	file, err := tss2.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	mutatedFile := func(mutate func(*tss2.Key)) []byte {
		mutated := file
		mutated.Public = append([]byte(nil), file.Public...)
		mutate(&mutated)
		text, err := mutated.PEM()
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	f := newFixture(t)
	plaintextKey, err := f.key.PEM()
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		text    []byte
		wantErr error // the expected sentinel error; nil accepts any error
	}{
		"a key file":              {plaintextKey.Reveal(), nil},
		"nothing":                 {nil, nil},
		"another parent":          {mutatedFile(func(k *tss2.Key) { k.Parent = 0x81000002 }), tpm.ErrWrongSRK},
		"the platform's":          {mutatedFile(func(k *tss2.Key) { k.Parent = uint32(tpm2.TPMRHPlatform) }), tpm.ErrWrongSRK},
		"a key that may leave":    {mutatedFile(func(k *tss2.Key) { k.Public[7] &^= 0x02 }), nil},
		"a key made by a program": {mutatedFile(func(k *tss2.Key) { k.Public[7] &^= 0x20 }), nil},
	} {
		_, err := NewSigners(storage).Open(t.Context(), tc.text)
		switch {
		case err == nil:
			t.Errorf("%s: opened", name)
		case tc.wantErr != nil && !errors.Is(err, tc.wantErr):
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestResidentKeyCannotSignOnDifferentTPM simulates a key file that was copied to another machine.
func TestResidentKeyCannotSignOnDifferentTPM(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sims := tpmsim.StartN(t, 2)
	_, text := mustNewResidentKey(t, openStorage(t, sims[0]))
	signer, err := NewSigners(openStorage(t, sims[1])).Open(t.Context(), text)
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256(nil)
	if _, err := signer.Sign(nil, digest[:], crypto.SHA256); !errors.Is(err, tpm.ErrWrongSRK) {
		t.Errorf("signed elsewhere: %v", err)
	}
}

// TestSignerFailsAfterContextIsCanceled checks that a signer stops working when its context is
// canceled, and that other signers can still use the TPM.
func TestSignerFailsAfterContextIsCanceled(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	storage := openStorage(t, sim)
	_, text := mustNewResidentKey(t, storage)
	ctx, cancel := context.WithCancel(t.Context())
	signer, err := NewSigners(storage).Open(ctx, text)
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	digest := sha256.Sum256(nil)
	if _, err := signer.Sign(nil, digest[:], crypto.SHA256); !errors.Is(err, context.Canceled) {
		t.Errorf("signed after the end: %v", err)
	}
	other, err := NewSigners(storage).Open(t.Context(), text)
	if err != nil {
		t.Fatal(err)
	}
	checkSignerWorks(t, other)
}

// residentTLSCertificate issues a certificate for a TPM-resident key, and returns it as a service
// would load it.
func residentTLSCertificate(t *testing.T, f *fixture, signers *Signers, text []byte, usage x509.ExtKeyUsage) tls.Certificate {
	t.Helper()
	signer, err := signers.Open(t.Context(), text)
	if err != nil {
		t.Fatal(err)
	}
	template := *f.leaf
	template.ExtKeyUsage = []x509.ExtKeyUsage{usage}
	leaf := f.intermediate.issue(t, &template, signer.Public())
	return tls.Certificate{
		Certificate: [][]byte{leaf.Raw, f.intermediate.cert.Raw}, Leaf: leaf, PrivateKey: signer,
		SupportedSignatureAlgorithms: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256},
	}
}

// TestMutualTLSWithResidentKeys makes twenty concurrent connections, with the client's and the
// server's key in the same TPM. It includes TLS 1.2, where a client that prefers SHA-384 must get
// SHA-256.
func TestMutualTLSWithResidentKeys(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	storage := openStorage(t, sim)
	_, serverText := mustNewResidentKey(t, storage)
	_, clientText := mustNewResidentKey(t, storage)
	signers := NewSigners(storage)
	f := newFixture(t)
	pool := x509.NewCertPool()
	pool.AddCert(f.root.cert)
	fixtureTime := func() time.Time { return now }
	for _, version := range []uint16{tls.VersionTLS13, tls.VersionTLS12} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			server := &tls.Config{
				Certificates: []tls.Certificate{residentTLSCertificate(t, f, signers, serverText, x509.ExtKeyUsageServerAuth)},
				ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: pool, MinVersion: version, MaxVersion: version, Time: fixtureTime,
			}
			client := &tls.Config{
				Certificates: []tls.Certificate{residentTLSCertificate(t, f, signers, clientText, x509.ExtKeyUsageClientAuth)},
				RootCAs:      pool, ServerName: "verifier.keylime.example", MinVersion: version, MaxVersion: version, Time: fixtureTime,
			}
			runHandshakes(t, server, client, 20)
		})
	}
}

func runHandshakes(t *testing.T, server, client *tls.Config, times int) {
	t.Helper()
	listener, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	defer func() { listener.Close(); wg.Wait() }()
	wg.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return // the listener was closed
			}
			wg.Go(func() { greetClient(conn) })
		}
	})
	var clients sync.WaitGroup
	for range times {
		clients.Go(func() {
			conn, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", listener.Addr().String(), client)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			if text, err := io.ReadAll(conn); err != nil || string(text) != "hello verifier.keylime.example" {
				t.Errorf("%q: %v", text, err)
			}
		})
	}
	clients.Wait()
}

// greetClient writes the common name of the client's certificate to the connection. The server
// knows that name only after a complete handshake.
func greetClient(conn net.Conn) {
	defer conn.Close()
	tlsConn := conn.(*tls.Conn)
	if err := tlsConn.Handshake(); err == nil {
		fmt.Fprintf(tlsConn, "hello %s", tlsConn.ConnectionState().PeerCertificates[0].Subject.CommonName)
	}
}

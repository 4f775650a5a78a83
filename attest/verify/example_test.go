// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/tpmsim"
)

// This example shows the server's side of a first login. The host has a software TPM, and runs in
// the same process.
func Example() {
	const audience = "https://bao.example.test:8200||auth/tpm"
	ctx := context.Background()
	vendorPEM, prover, stop := startExampleHost(ctx)
	defer stop()

	// The operator configures the TPM vendors to trust. Package vendors has the roots of real TPMs.
	roots, err := verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassVirtual: vendorPEM}, nil)
	if err != nil {
		panic(err)
	}

	// The host presents its EK certificate and its AK, and the server validates both.
	identity, err := prover.Request(ctx, "web")
	if err != nil {
		panic(err)
	}
	ek, err := verify.CheckEK(identity.EKCertificate, identity.Intermediates, roots, time.Now())
	if err != nil {
		panic(err)
	}
	ak, err := attest.ParseAK(identity.AKPublic)
	if err != nil {
		panic(err)
	}
	fmt.Println("EK class:", ek.Class)

	// The server encrypts a fresh secret that only the TPM with this EK and AK can recover.
	state := verify.Challenge{
		Kind:      attest.KindActivate,
		AK:        ak,
		Secret:    make([]byte, attest.SecretSize),
		Selection: attest.Selection{Bank: "sha256", PCRs: []int{0, 2, 4, 7}},
	}
	if _, err := rand.Read(state.Secret); err != nil {
		panic(err)
	}
	credential, err := verify.Credential(rand.Reader, ek, ak, state.Secret)
	if err != nil {
		panic(err)
	}

	// The host recovers the secret and binds a quote to it. A real server seals its state into the
	// Challenge field, and ensures that each challenge expires and is used only once.
	request, err := prover.Login(ctx, host.Claim{Role: "web", Audience: audience}, &attest.Challenge{
		Challenge:    []byte("sealed state"),
		Kind:         state.Kind,
		PCRSelection: state.Selection,
		Credential:   credential,
	})
	if err != nil {
		panic(err)
	}

	// The server verifies the proof. Whether ek.TPMID may log in is the caller's decision.
	if _, err := verify.Login(request, state, []string{audience}); err != nil {
		panic(err)
	}
	fmt.Println("verified a login for role", request.Role)

	// A server with a different audience rejects the same proof.
	_, err = verify.Login(request, state, []string{"https://other.example.test:8200||auth/tpm"})
	if refusal, ok := errors.AsType[*attest.Refusal](err); ok {
		fmt.Println(refusal.Public())
	}

	// Output:
	// EK class: virtual
	// verified a login for role web
	// omen: refused: audience
}

// startExampleHost returns the certificates of a new TPM vendor, and a prover for a software TPM that
// the vendor has certified.
func startExampleHost(ctx context.Context) (vendorPEM []byte, prover *host.Prover, stop func()) {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		panic(err)
	}
	vendor, err := tpmsim.NewCA(dir)
	if err != nil {
		panic(err)
	}
	state, err := vendor.Manufacture("example")
	if err != nil {
		panic(err)
	}
	sim, err := state.Start(tpmsim.Options{})
	if err != nil {
		panic(err)
	}
	prover, err = host.Open(ctx, host.Config{Device: sim.Device(), EventLog: host.NoEventLog})
	if err != nil {
		panic(err)
	}
	return vendor.PEM(), prover, func() {
		_ = prover.Close()
		_ = sim.Stop()
		_ = os.RemoveAll(dir)
	}
}

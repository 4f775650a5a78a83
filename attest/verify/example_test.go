// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/attest/verify"
)

// This example shows the server's side of a first login. The host is an in-memory TPM from package
// attacker that behaves honestly.
func Example() {
	const audience = "https://bao.example.test:8200||auth/tpm"
	vendorPEM, host := newExampleHost()

	// The operator configures the TPM vendors to trust.
	roots, err := verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassVirtual: vendorPEM}, nil)
	if err != nil {
		log.Fatal(err)
	}

	// The host presents its EK certificate and its AK, and the server validates both.
	ek, err := verify.CheckEK(host.EKCertificate, host.Intermediates, roots, time.Now())
	if err != nil {
		log.Fatal(err)
	}
	ak, err := attest.ParseAK(host.AK.Public)
	if err != nil {
		log.Fatal(err)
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
		log.Fatal(err)
	}
	credential, err := verify.Credential(rand.Reader, ek, ak, state.Secret)
	if err != nil {
		log.Fatal(err)
	}

	// The host recovers the secret and binds a quote to it. A real server seals its state into the
	// Challenge field, and ensures that each challenge expires and is used only once.
	request, err := host.Answer(&attest.Challenge{
		Challenge:    []byte("sealed state"),
		Kind:         state.Kind,
		PCRSelection: state.Selection,
		Credential:   credential,
	}, attacker.Login{Role: "web", Audience: audience})
	if err != nil {
		log.Fatal(err)
	}

	// The server verifies the proof. Whether ek.TPMID may log in is the caller's decision.
	quote, err := verify.Login(request, state, []string{audience})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("reset count:", quote.ResetCount)

	// A server with a different audience rejects the same proof.
	_, err = verify.Login(request, state, []string{"https://other.example.test:8200||auth/tpm"})
	var refusal *attest.Refusal
	if errors.As(err, &refusal) {
		fmt.Println(refusal.Public())
	}

	// Output:
	// EK class: virtual
	// reset count: 3
	// omen: refused: audience
}

// newExampleHost returns the root certificate of a new TPM vendor and a TPM that it has certified.
func newExampleHost() (vendorPEM []byte, host *attacker.TPM) {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		log.Fatal(err)
	}
	host, err = attacker.NewTPM(vendor, attacker.P256)
	if err != nil {
		log.Fatal(err)
	}
	return []byte(vendor.PEM()), host
}

// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/tpmsim"
)

// This example logs in with a software TPM. A real host sends the challenge request and the login
// to OpenBao; here, the server's steps run in the same process.
func Example() {
	ctx := context.Background()
	device, stop := startExampleTPM()
	defer stop()

	// On a real host, the default Device and EventLog are usually right.
	prover, err := host.Open(ctx, host.Config{Device: device, EventLog: host.NoEventLog})
	if err != nil {
		panic(err)
	}
	defer prover.Close()

	// The host sends its EK certificate and its AK.
	request, err := prover.Request(ctx, "web")
	if err != nil {
		panic(err)
	}

	// The server responds with a challenge. A plaintext nonce is allowed only if an earlier login
	// has used credential activation to prove that the AK and the EK are in the same TPM.
	nonce := make([]byte, attest.SecretSize)
	if _, err := rand.Read(nonce); err != nil {
		panic(err)
	}
	challenge := &attest.Challenge{
		Challenge:    []byte("opaque server state"),
		Kind:         attest.KindKnown,
		Nonce:        nonce,
		PCRSelection: attest.Selection{Bank: "sha256", PCRs: []int{0, 7}},
	}

	// The host responds with a quote.
	const serverAudience = "https://bao.example.test:8200||auth/tpm"
	login, err := prover.Login(ctx, host.Claim{Role: "web", Audience: serverAudience}, challenge)
	if err != nil {
		panic(err)
	}

	// The server verifies the quote.
	ak, err := attest.ParseAK(request.AKPublic)
	if err != nil {
		panic(err)
	}
	issued := verify.Challenge{Kind: challenge.Kind, AK: ak, Secret: nonce, Selection: challenge.PCRSelection}
	if _, err := verify.Login(login, issued, []string{serverAudience}); err != nil {
		panic(err)
	}
	fmt.Println("verified a login for role", login.Role)

	// Output: verified a login for role web
}

// startExampleTPM manufactures and starts a software TPM, and returns its device name.
func startExampleTPM() (device string, stop func()) {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		panic(err)
	}
	ca, err := tpmsim.NewCA(dir)
	if err != nil {
		panic(err)
	}
	state, err := ca.Manufacture("example")
	if err != nil {
		panic(err)
	}
	sim, err := state.Start(tpmsim.Options{})
	if err != nil {
		panic(err)
	}
	return sim.Device(), func() {
		_ = sim.Stop()
		_ = os.RemoveAll(dir)
	}
}

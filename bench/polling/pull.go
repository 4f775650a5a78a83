// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"sync"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
)

const (
	// agentNetwork holds the pull agents' addresses. It exists only inside the test network.
	agentNetwork = "10.11.0.0/16"
	agentPort    = "9002"

	// An agent measures its payload key into bindingPCR. No payload is sent, so any text will do.
	bindingPCR = 16
	payloadKey = "unused"
)

func agentIP(i int) string { return fmt.Sprintf("10.11.%d.%d", i/250, 1+i%250) }

// startPullAgents serves an agent for each TPM until ctx is done. It does nothing in push mode.
func (f *fleet) startPullAgents(ctx context.Context) error {
	if f.mode != Pull {
		return nil
	}
	if output, err := exec.CommandContext(ctx, "ip", "route", "add", "local", agentNetwork, "dev", "lo").CombinedOutput(); err != nil {
		return fmt.Errorf("route the agents' addresses: %w: %s", err, output)
	}
	// Keylime checks no name in an agent's certificate, so the agents share the verifier's.
	pair, err := f.spire.KeyPair("verifier")
	if err != nil {
		return err
	}
	f.agentCertificate = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]}))
	for i, tpm := range f.tpms {
		digest := sha256.Sum256([]byte(payloadKey))
		if err := tpm.Extend(tpm2.TPMAlgSHA256, bindingPCR, digest[:]); err != nil {
			return err
		}
		listener, err := tls.Listen("tcp", net.JoinHostPort(agentIP(i), agentPort), &tls.Config{Certificates: []tls.Certificate{pair}})
		if err != nil {
			return err
		}
		server := &http.Server{Handler: &pullAgent{tpm: tpm}, ReadHeaderTimeout: time.Minute}
		go func() { _ = server.Serve(listener) }() // an agent that stops is never attested, which fails the run
		context.AfterFunc(ctx, func() { _ = server.Close() })
	}
	return nil
}

// A pullAgent responds to requests for its version and for quotes.
type pullAgent struct {
	mu  sync.Mutex
	tpm *attacker.TPM
}

// ServeHTTP implements [http.Handler].
func (a *pullAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	results := map[string]string{"supported_version": "2.1"}
	if nonce := r.URL.Query().Get("nonce"); nonce != "" {
		quote, err := a.quote(nonce)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		results = map[string]string{"quote": quote, "pubkey": payloadKey, "hash_alg": "sha256", "enc_alg": "ecc", "sign_alg": "ecdsa"}
	}
	if r.URL.Query().Get("mask") == "0x400" { // only the controller asks for this log
		results["ima_measurement_list"] = packagedIMALog()
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"code": http.StatusOK, "results": results}) // the client notices a failure
}

// quote returns a quote of bindingPCR in Keylime's format.
func (a *pullAgent) quote(nonce string) (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	attested := a.tpm.Quote([]byte(nonce), attest.Selection{Bank: "sha256", PCRs: []int{bindingPCR}}).Bytes()
	signature, err := a.tpm.AK.Sign(attested)
	if err != nil {
		return "", err
	}
	// The memory layout in which tpm2_quote writes one PCR.
	pcrs, err := binary.Append(nil, binary.LittleEndian, struct {
		Selections     uint32
		Bank           tpm2.TPMAlgID
		Mask           [4]byte // length, and one bit per PCR
		_              [2 + 15*8]byte
		Lists, Digests uint32
		Size           uint16
		Value          [sha256.Size]byte
		_              [32 + 7*66]byte
	}{
		Selections: 1, Bank: tpm2.TPMAlgSHA256, Mask: [4]byte{3, 0, 0, 1}, Lists: 1, Digests: 1,
		Size: sha256.Size, Value: [sha256.Size]byte(a.tpm.PCR(tpm2.TPMAlgSHA256, bindingPCR)),
	})
	encode := base64.StdEncoding.EncodeToString
	return "r" + encode(attested) + ":" + encode(signature) + ":" + encode(pcrs), err
}
